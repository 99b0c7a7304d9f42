//! TLS for client connections: certificates, client authentication and reloading.

#[path = "../../../tests/src/certificates.rs"]
#[allow(dead_code, reason = "other tests use the rest")]
mod certificates;

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use certificates::{Authority, Identity};
use quoris_commands::Server;
use quoris_config::Config;
use quoris_server::Node;
use quoris_storage::{Disk, MemoryDisk, OpenMode};
use quoris_tests::ports::free_port;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::support::{Client, run_local, test_env_on, with_node_in};

/// The TLS flags of every node in these tests.
const TLS_FLAGS: [&str; 8] = [
    "--tls-cert-file",
    "/tls/node.crt",
    "--tls-key-file",
    "/tls/node.key",
    "--tls-ca-cert-file",
    "/tls/ca.crt",
    "--tls-auth-clients",
    "optional",
];

fn certificate_der(identity: &Identity) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(identity.certificate.as_bytes())
        .expect("the certificate is valid PEM")
}

/// A node's disk, and the CA that issues its server and client certificates.
struct Fixture {
    memory: MemoryDisk,
    disk: Arc<dyn Disk>,
    authority: Authority,
}

impl Fixture {
    fn new() -> Fixture {
        let memory = MemoryDisk::new();
        let disk: Arc<dyn Disk> = memory.mount();
        disk.create_dir_all(Path::new("/tls")).expect("failed to create the directory");
        let authority = Authority::new("tests");
        let fixture = Fixture { memory, disk, authority };
        fixture.write_tls_file("ca.crt", &fixture.authority.certificate());
        fixture.install_node_certificate(&fixture.authority.issue("node"));
        fixture
    }

    fn write_tls_file(&self, name: &str, text: &str) {
        let path = Path::new("/tls").join(name);
        let file = self.disk.open(&path, OpenMode::Truncate).expect("failed to open the file");
        file.write_all_at(text.as_bytes(), 0).expect("the file is writable");
    }

    fn install_node_certificate(&self, identity: &Identity) {
        self.write_tls_file("node.crt", &identity.certificate);
        self.write_tls_file("node.key", &identity.key);
    }

    /// Runs a test against a node with these additional flags.
    fn with_node(&self, flags: &[&str], test: impl AsyncFnOnce(Rc<Server>)) {
        let port = free_port().to_string();
        let flags = [&["--tls-port", &port], &TLS_FLAGS[..], flags].concat();
        with_node_in(&test_env_on(&self.memory), &flags, test);
    }

    /// Connects with TLS, optionally presenting a client certificate.
    async fn connect_client(
        &self,
        server: &Server,
        identity: Option<&Identity>,
    ) -> io::Result<Client> {
        Ok(Client::from_stream(self.connect_stream(server, identity).await?))
    }

    async fn connect_stream(
        &self,
        server: &Server,
        identity: Option<&Identity>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        let trusted = CertificateDer::from_pem_slice(self.authority.certificate().as_bytes());
        roots
            .add(trusted.expect("the certificate is valid PEM"))
            .expect("the CA certificate is valid");
        #[expect(deprecated, reason = "the node uses the same provider")]
        let provider = Arc::new(ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions");
        let config = config.with_root_certificates(roots);
        let config = match identity {
            None => config.with_no_client_auth(),
            Some(Identity { certificate, key }) => {
                let chain = CertificateDer::from_pem_slice(certificate.as_bytes());
                let key =
                    PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("the key is valid PEM");
                let config = config
                    .with_client_auth_cert(vec![chain.expect("the certificate is valid PEM")], key);
                config.expect("the key matches the certificate")
            }
        };
        let stream = TcpStream::connect(("127.0.0.1", server.gateway.ports.get().tls)).await?;
        let name = ServerName::try_from("localhost").expect("the server name is valid");
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    /// Returns whether the node serves a client with this certificate.
    async fn is_accepted(&self, server: &Server, identity: Option<&Identity>) -> bool {
        // In TLS 1.3 the client completes its handshake before the server verifies the client
        // certificate.
        let Ok(mut client) = self.connect_client(server, identity).await else { return false };
        client.try_send(b"PING\r\nQUIT\r\n").await;
        client.read_to_end().await == "+PONG\r\n+OK\r\n"
    }

    /// Returns the certificate that the node presents.
    async fn server_certificate(&self, server: &Server) -> CertificateDer<'static> {
        let stream = self.connect_stream(server, None).await.expect("failed to connect with TLS");
        let (_, connection) = stream.get_ref();
        connection.peer_certificates().expect("the server presents a certificate")[0].clone()
    }
}

#[test]
fn tls_and_plain_ports_work_together() {
    let (fixture, port) = (Fixture::new(), free_port().to_string());
    fixture.with_node(&["--port", &port], async |server| {
        let mut plain = Client::connect(&server).await;
        let mut client =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        client.assert_reply("SET key value", "+OK\r\n").await;
        plain.assert_reply("GET key", "$5\r\nvalue\r\n").await;
        client.assert_reply("QUIT", "+OK\r\n").await;
        assert_eq!(client.read_to_end().await, "", "the connection did not close cleanly");
    });
}

#[test]
fn handles_large_and_fragmented_traffic() {
    let fixture = Fixture::new();
    fixture.with_node(&[], async |server| {
        assert_eq!(server.gateway.ports.get().plain, 0, "the plain port is not disabled");
        let mut client =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        // Larger than every TLS and socket buffer.
        let value = "0123456789abcdef".repeat(1 << 20);
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n{value}\r\n", value.len());
        client.send(set.as_bytes()).await;
        client.expect("+OK\r\n").await;
        client.assert_reply("GET a", &format!("${}\r\n{value}\r\n", value.len())).await;
        let mut other =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        other.send("PING\r\n".repeat(20_000).as_bytes()).await;
        other.expect(&"+PONG\r\n".repeat(20_000)).await;
        for chunk in ["P", "I", "NG", "\r\n"] {
            other.send(chunk.as_bytes()).await;
        }
        other.expect("+PONG\r\n").await;
    });
}

#[test]
fn tls_auth_clients_controls_client_verification() {
    let (fixture, untrusted_ca) = (Fixture::new(), Authority::new("untrusted CA"));
    let (trusted_client, untrusted_client) =
        (fixture.authority.issue("trusted client"), untrusted_ca.issue("untrusted client"));
    let expired = fixture.authority.issue_expired("expired client");
    let table = [
        ("no", [true, true, true]),
        ("optional", [true, true, false]),
        ("yes", [false, true, false]),
    ];
    fixture.with_node(&[], async |server| {
        for (mode, expected) in table {
            let mut admin = fixture
                .connect_client(&server, Some(&trusted_client))
                .await
                .expect("failed to connect with TLS");
            admin.assert_reply(&format!("CONFIG SET tls-auth-clients {mode}"), "+OK\r\n").await;
            let mut accepted = Vec::new();
            for identity in [None, Some(&trusted_client), Some(&untrusted_client)] {
                accepted.push(fixture.is_accepted(&server, identity).await);
            }
            assert_eq!(accepted, expected, "{mode}");
            assert_eq!(fixture.is_accepted(&server, Some(&expired)).await, mode == "no");
        }
    });
}

#[test]
fn invalid_tls_config_is_rejected_without_effect() {
    let fixture = Fixture::new();
    let (other, expired) =
        (fixture.authority.issue("other"), fixture.authority.issue_expired("old"));
    fixture.write_tls_file("other.crt", &other.certificate);
    fixture.write_tls_file("other.key", &other.key);
    fixture.write_tls_file("old.crt", &expired.certificate);
    fixture.write_tls_file("old.key", &expired.key);
    fixture.write_tls_file("locked.key", "-----BEGIN ENCRYPTED PRIVATE KEY-----\n");
    let error_reply = |name: &str, reason: &str| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}\r\n")
    };
    let table = [
        ("tls-cert-file /tls/none.crt", "tls-cert-file", "/tls/none.crt: entity not found"),
        (
            "tls-cert-file /tls/node.key",
            "tls-cert-file",
            "/tls/node.key: the file contains no PEM certificate",
        ),
        (
            "tls-key-file /tls/node.crt",
            "tls-key-file",
            "/tls/node.crt: the file contains no PEM private key",
        ),
        (
            "tls-key-file /tls/other.key",
            "tls-key-file",
            "/tls/other.key: the key does not match the certificate in /tls/node.crt",
        ),
        (
            "tls-cert-file /tls/old.crt tls-key-file /tls/old.key",
            "tls-cert-file",
            "/tls/old.crt: the certificate expired at 2020-01-31T00:00:00Z",
        ),
        (
            "tls-key-file /tls/locked.key",
            "tls-key-file",
            "/tls/locked.key: passphrase-protected keys are not supported: decrypt the key with openssl pkey",
        ),
        (
            "tls-ca-cert-file \"\"",
            "tls-ca-cert-file",
            "this or tls-ca-cert-dir is required to verify client certificates; set tls-auth-clients no to request none",
        ),
        ("tls-ca-cert-dir /tls/none", "tls-ca-cert-dir", "/tls/none: entity not found"),
    ];
    fixture.with_node(&[], async |server| {
        let mut client =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        let before = fixture.server_certificate(&server).await;
        for (setting, name, reason) in table {
            client.assert_reply(&format!("CONFIG SET {setting}"), &error_reply(name, reason)).await;
            assert_eq!(fixture.server_certificate(&server).await, before, "{setting}");
        }
        client
            .assert_reply(
                "CONFIG GET tls-key-file",
                "*2\r\n$12\r\ntls-key-file\r\n$13\r\n/tls/node.key\r\n",
            )
            .await;
        let command = "CONFIG SET tls-cert-file /tls/other.crt tls-key-file /tls/other.key";
        client.assert_reply(command, "+OK\r\n").await;
        assert_eq!(fixture.server_certificate(&server).await, certificate_der(&other));
        client.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn changed_certificate_files_are_reloaded() {
    let fixture = Fixture::new();
    fixture.with_node(&[], async |server| {
        let mut client =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        let next = fixture.authority.issue("next");
        fixture.write_tls_file("node.crt", &next.certificate);
        // The key is replaced later than the certificate; the mismatched pair must not be loaded.
        tokio::task::yield_now().await;
        fixture.write_tls_file("node.key", &next.key);
        while fixture.server_certificate(&server).await != certificate_der(&next) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        client.assert_reply("PING", "+PONG\r\n").await;
        // CONFIG SET reloads the files immediately, even if the path is unchanged.
        let last = fixture.authority.issue("last");
        fixture.install_node_certificate(&last);
        client.assert_reply("CONFIG SET tls-cert-file /tls/node.crt", "+OK\r\n").await;
        assert_eq!(fixture.server_certificate(&server).await, certificate_der(&last));
    });
}

#[test]
fn tls_port_can_change_at_runtime() {
    let (fixture, port) = (Fixture::new(), free_port().to_string());
    fixture.with_node(&["--port", &port], async |server| {
        let mut plain = Client::connect(&server).await;
        let old_port = server.gateway.ports.get().tls;
        plain.assert_reply("CONFIG SET tls-port 0", "+OK\r\n").await;
        assert!(TcpStream::connect(("127.0.0.1", old_port)).await.is_err());
        let port = free_port();
        plain.assert_reply(&format!("CONFIG SET tls-port {port}"), "+OK\r\n").await;
        let mut client =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        client.assert_reply("CONFIG SET port 0", "+OK\r\n").await;
        plain.assert_reply("PING", "+PONG\r\n").await;
        assert_eq!(server.gateway.ports.get().main(), port);
    });
}

#[test]
fn unfinished_handshakes_do_not_take_client_slots() {
    let fixture = Fixture::new();
    fixture.with_node(&["--maxclients", "2"], async |server| {
        let mut first =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        first.assert_reply("PING", "+PONG\r\n").await;
        let _silent = Client::connect_when_ready(server.gateway.ports.get().tls).await;
        let mut second =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        second.assert_reply("PING", "+PONG\r\n").await;
        assert!(fixture.connect_client(&server, None).await.is_err());
    });
}

#[test]
fn node_without_valid_certificate_fails_to_start() {
    let fixture = Fixture::new();
    fixture.write_tls_file("node.key", &fixture.authority.issue("other").key);
    run_local(async {
        let env = test_env_on(&fixture.memory);
        let flags = ["--port", "0", "--tls-port", "1", "--bind", "127.0.0.1", "--dir", "/node"];
        let start_error = async |flags: &[&str]| {
            let config = Config::from_flags(flags).expect("the flags are valid");
            Node::start(config, &env).await.err().expect("the node fails to start").to_string()
        };
        let message = start_error(&flags).await;
        assert_eq!(message, "tls-cert-file: required when a port uses TLS");
        let message = start_error(&[&flags, &TLS_FLAGS[..]].concat()).await;
        let expected =
            "tls-key-file /tls/node.key: the key does not match the certificate in /tls/node.crt";
        assert_eq!(message, expected);
    });
}

#[test]
fn client_certificate_authenticates_acl_user() {
    let fixture = Fixture::new();
    let flags = "--requirepass pw --user al on +acl|whoami --user gone off +@all";
    fixture.with_node(&flags.split(' ').collect::<Vec<_>>(), async |server| {
        let assert_whoami = async |name: Option<&str>, expected: &str| {
            let identity = name.map(|name| fixture.authority.issue(name));
            let mut client = fixture
                .connect_client(&server, identity.as_ref())
                .await
                .expect("failed to connect with TLS");
            client.assert_reply("ACL WHOAMI", expected).await;
        };
        let no_auth = "-NOAUTH Authentication required.\r\n";
        assert_whoami(Some("al"), no_auth).await;
        let mut admin =
            fixture.connect_client(&server, None).await.expect("failed to connect with TLS");
        admin.assert_reply("AUTH pw", "+OK\r\n").await;
        admin.assert_reply("CONFIG SET tls-auth-clients-user cn", "+OK\r\n").await;
        assert_whoami(Some("al"), "$2\r\nal\r\n").await;
        for name in [Some("gone"), Some("stranger"), Some("al\0x"), None] {
            assert_whoami(name, no_auth).await;
        }
    });
}
