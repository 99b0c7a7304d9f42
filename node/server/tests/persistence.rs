//! `SAVE`, `BGSAVE`, `BGREWRITEAOF` and their `INFO persistence` fields.

use quoris_storage::MemoryDisk;

use crate::support::{Client, run_local, start_node, test_env_on, with_node};

/// Returns a numeric field of `INFO persistence`.
async fn persistence_field(client: &mut Client, name: &str) -> i64 {
    client.send(b"INFO persistence\r\n").await;
    let text = client.read_bulk().await;
    let value = text.split("\r\n").find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} in {text}"))
}

/// Waits until no save or rewrite is in progress.
async fn wait_until_idle(client: &mut Client) {
    while persistence_field(client, "rdb_bgsave_in_progress").await > 0
        || persistence_field(client, "aof_rewrite_in_progress").await > 0
    {
        tokio::task::yield_now().await;
    }
}

#[test]
fn save_replies_after_snapshot_is_written() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET a 1", "+OK\r\n").await;
        assert_eq!(persistence_field(&mut client, "rdb_saves").await, 0);
        assert_eq!(persistence_field(&mut client, "rdb_changes_since_last_save").await, 1);
        client.assert_reply("SAVE", "+OK\r\n").await;
        assert_eq!(persistence_field(&mut client, "rdb_saves").await, 1);
        assert_eq!(persistence_field(&mut client, "rdb_changes_since_last_save").await, 0);
        let index = persistence_field(&mut client, "quoris_snapshot_index").await;
        assert!(index > 0);
        client.assert_reply("SET a 2", "+OK\r\n").await;
        client.assert_reply("SAVE", "+OK\r\n").await;
        assert!(persistence_field(&mut client, "quoris_snapshot_index").await > index);
        // Without new writes, SAVE reuses the existing snapshot.
        client.assert_reply("SAVE", "+OK\r\n").await;
        assert_eq!(persistence_field(&mut client, "rdb_saves").await, 3);
        client.assert_reply("GET a", "$1\r\n2\r\n").await;
    });
}

#[test]
fn only_one_snapshot_runs_at_a_time() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET a 1", "+OK\r\n").await;
        client.send(b"BGSAVE\r\nBGSAVE\r\nSAVE\r\nBGREWRITEAOF\r\n").await;
        client.expect("+Background saving started\r\n").await;
        client.expect("-ERR Background save already in progress\r\n").await;
        client.expect("-ERR Background save already in progress\r\n").await;
        client.expect("+Background append only file rewriting scheduled\r\n").await;
        wait_until_idle(&mut client).await;
        assert_eq!(persistence_field(&mut client, "rdb_saves").await, 1);
        assert_eq!(persistence_field(&mut client, "aof_rewrites").await, 1);
        client.send(b"BGREWRITEAOF\r\nBGREWRITEAOF\r\nBGSAVE\r\nBGSAVE schedule\r\n").await;
        client.expect("+Background append only file rewriting started\r\n").await;
        client.expect("-ERR Background append only file rewriting already in progress\r\n").await;
        client.expect("-ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE whenever possible.\r\n").await;
        client.expect("+Background saving scheduled\r\n").await;
        wait_until_idle(&mut client).await;
        assert_eq!(persistence_field(&mut client, "rdb_saves").await, 2);
        assert_eq!(persistence_field(&mut client, "aof_rewrites").await, 2);
        client.assert_reply("BGSAVE now", "-ERR syntax error\r\n").await;
        client
            .assert_reply("SAVE now", "-ERR wrong number of arguments for 'save' command\r\n")
            .await;
        client.assert_reply("MULTI", "+OK\r\n").await;
        client.assert_reply("SAVE", "-ERR Command not allowed inside a transaction\r\n").await;
        client.assert_reply("DISCARD", "+OK\r\n").await;
    });
}

#[test]
fn lastsave_defaults_to_start_time() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        let started_at = (server.shard.started_ms() / 1000) as i64;
        client.assert_reply("LASTSAVE", &format!(":{started_at}\r\n")).await;
        client.assert_reply("SAVE", "+OK\r\n").await;
        let saved_at = persistence_field(&mut client, "rdb_last_save_time").await;
        assert!(saved_at >= started_at);
        client.assert_reply("LASTSAVE", &format!(":{saved_at}\r\n")).await;
    });
}

#[test]
fn save_reports_full_disk_and_recovers() {
    run_local(async {
        let disk = MemoryDisk::new();
        let running = start_node(&test_env_on(&disk), &[]).await;
        let mut client = Client::connect(&running.server).await;
        client.assert_reply("SET a 1", "+OK\r\n").await;
        disk.set_full(true);
        client
            .assert_reply("SAVE", "-ERR failed to write the snapshot, see the server log\r\n")
            .await;
        client.send(b"INFO persistence\r\n").await;
        assert!(client.read_bulk().await.contains("rdb_last_bgsave_status:err\r\n"));
        disk.set_full(false);
        client.assert_reply("SET a 2", "+OK\r\n").await;
        client.assert_reply("SAVE", "+OK\r\n").await;
        client.send(b"INFO persistence\r\n").await;
        assert!(client.read_bulk().await.contains("rdb_last_bgsave_status:ok\r\n"));
        running.shut_down().await;
    });
}
