//! Compiles the `.proto` files in pure Rust, so that building does not require `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    const FILES: [&str; 7] = [
        "proto/raft.proto",
        "proto/admin.proto",
        "proto/pubsub.proto",
        "proto/migration.proto",
        "proto/forwarding.proto",
        "proto/gateway.proto",
        "proto/transactions.proto",
    ];
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(FILES, ["proto"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
