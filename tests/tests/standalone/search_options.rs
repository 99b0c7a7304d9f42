//! Temporary indexes, and `FT.CONFIG`.

use super::Client;
use super::search::{NO_TIMEOUT, fill};
use super::shards::{connect, start};

#[test]
fn temporary_index_ends_with_its_documents_on_all_shards() {
    let cluster = start(3, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 1);
    fill(client, 5000);
    let setup = "HSET kept:1 t x; SET d:string x; \
        FT.CREATE kept PREFIX 1 kept: TEMPORARY 100000 SCHEMA t TEXT; \
        FT.CREATE i PREFIX 1 d: TEMPORARY 1 SCHEMA t TEXT";
    assert_eq!(client.call(setup), "1; OK; OK; OK");
    client.wait_for("FT._LIST", "[kept]");
    assert_eq!(client.call("DBSIZE; FT.DROPINDEX kept; EXISTS kept:1 d:string"), "2; OK; 2");
}

#[test]
fn temporary_index_needs_permission_to_delete_its_documents() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    for (number, rules) in ["%R~d:* +@all", "~* +@all -@write"].iter().enumerate() {
        let login =
            format!("AUTH default x; ACL SETUSER u{number} on nopass {rules}; AUTH u{number} x");
        assert_eq!(client.call(&login), "OK; OK; OK");
        let denied = client.call("FT.CREATE i PREFIX 1 d: TEMPORARY 1 SCHEMA t TEXT");
        assert!(denied.starts_with("NOPERM"), "{denied}");
        assert_eq!(client.call(&format!("FT.CREATE i{number} PREFIX 1 d: SCHEMA t TEXT")), "OK");
    }
}

#[test]
fn options_are_the_directives_of_all_nodes() {
    let cluster = start(3, 1, &[]);
    let (client, other) =
        (&mut connect(&cluster, 0), &mut Client::connect(cluster.nodes[2].address()));
    assert_eq!(client.call("FT.CONFIG SET default_dialect 2"), "OK");
    other.wait_for("CONFIG GET search-default-dialect", "[search-default-dialect 2]");
    assert_eq!(other.call("FT.CONFIG GET DEFAULT_DIALECT"), "[[DEFAULT_DIALECT 2]]");
    let all = client.call("FT.CONFIG GET *");
    assert!(
        all.contains("[TIMEOUT 500] [DEFAULT_DIALECT 2]") && all.contains("[NOGC false]"),
        "{all}"
    );
    assert!(client.call("FT.CONFIG HELP timeout").starts_with("[[TIMEOUT Description Time in"));
    assert_eq!(client.call("FT.CONFIG GET port; FT.CONFIG SET port 1"), "[]; Invalid option");
    for refused in ["DEFAULT_DIALECT 0", "ON_TIMEOUT return"] {
        let error = client.call(&format!("FT.CONFIG SET {refused}"));
        assert!(error.starts_with("ERR CONFIG SET failed"), "{error}");
    }
}
