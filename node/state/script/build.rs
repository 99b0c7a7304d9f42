//! Builds Lua 5.1 from the sources in the `lua-src` crate, with `lua/sandbox.patch` applied.

use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-changed=lua");
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    let patched = out_dir.join("patched");
    fs::create_dir_all(&patched).expect("failed to create a directory");

    let mut build = cc::Build::new();
    let mut sources: Vec<PathBuf> = fs::read_dir(locate_sources(&out_dir.join("probe")))
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
        .expect("failed to list the Lua sources");
    sources.sort();
    let patch = read(Path::new("lua/sandbox.patch"));
    for source in sources {
        let name = source.file_name().and_then(|name| name.to_str()).expect("an ASCII file name");
        let copy = patched.join(name);
        fs::write(&copy, apply(&patch, name, &read(&source))).expect("failed to write a source");
        if copy.extension().is_some_and(|extension| extension == "c") {
            build.file(copy);
        }
    }
    // Lua's range checks assume that signed integers wrap. `LUA_USE_POSIX` selects `_longjmp`.
    build.file("lua/sandbox.c").include("lua").include(&patched).flag("-fwrapv");
    build.define("LUA_USE_POSIX", None).warnings(false);
    // mlua comes after this crate on the linker's command line, too late to select archive members.
    build.link_lib_modifier("+whole-archive").compile("lua");
}

fn read(path: &Path) -> String {
    fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("failed to read {}: {error}", path.display()))
}

/// Returns the directory of the Lua 5.1 sources.
///
/// `lua-src` can compile its sources but does not export their location. Its build is therefore run
/// with `-E`, which makes each object file a preprocessed source whose first line names the
/// original: `# 0 "<directory>/lapi.c"`.
#[expect(unsafe_code, reason = "lua-src takes compiler flags only from the environment")]
fn locate_sources(probe_dir: &Path) -> PathBuf {
    let flags = env::var("CFLAGS").unwrap_or_default();
    // SAFETY: this program has no other thread that could read the environment.
    unsafe { env::set_var("CFLAGS", format!("{flags} -E")) };
    let artifacts = lua_src::Build::new().out_dir(probe_dir).build(lua_src::Lua51);
    // SAFETY: as above.
    unsafe { env::set_var("CFLAGS", flags) };

    let object = fs::read_dir(artifacts.lib_dir())
        .expect("failed to list the preprocessed sources")
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().ends_with("lapi.o"))
        .expect("lua-src builds lapi.c");
    let text = read(&object.path());
    let source = Path::new(text.split('"').nth(1).expect("the output starts with a line marker"));
    source.parent().expect("the path is absolute").to_owned()
}

/// Applies the hunks for the file `name` in the unified diff `patch` to `original`.
fn apply(patch: &str, name: &str, original: &str) -> String {
    let header = format!("+++ b/{name}");
    let hunks = patch.lines().skip_while(|line| !line.starts_with(&header)).skip(1);
    let original: Vec<&str> = original.lines().collect();
    let (mut output, mut position) = (Vec::new(), 0);
    for line in hunks.take_while(|line| !line.starts_with("--- ") && !line.starts_with("diff ")) {
        if let Some(range) = line.strip_prefix("@@ -") {
            let first = range.split([',', ' ']).next().and_then(|it| it.parse::<usize>().ok());
            let start = first.expect("a hunk starts with a line number") - 1;
            output.extend(&original[position..start]);
            position = start;
            continue;
        }
        // An editor may have stripped the space that marks an empty context line.
        let (marker, text) = line.split_at_checked(1).unwrap_or((" ", ""));
        if marker != "+" {
            assert_eq!(original[position], text, "the patch does not apply to {name}");
            position += 1;
        }
        if marker != "-" {
            output.push(text);
        }
    }
    output.extend(&original[position..]);
    output.join("\n") + "\n"
}
