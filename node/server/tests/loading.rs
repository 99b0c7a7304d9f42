//! Client behavior while a node loads its snapshot (`-LOADING`).

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};

use quoris_env::Offload;
use quoris_storage::{Disk, DiskFile, DiskLock, OpenMode};
use quoris_tests::ports::free_port;

use crate::support::{Client, run_local, start_node, test_env};

const LOADING: &str = "-LOADING Redis is loading the dataset in memory\r\n";

/// Blocks large disk reads until it is opened.
#[derive(Debug, Default)]
struct Gate {
    is_open: Mutex<bool>,
    opened: Condvar,
}

impl Gate {
    fn open(&self) {
        *self.is_open.lock().expect("the lock is not poisoned") = true;
        self.opened.notify_all();
    }

    fn wait(&self) {
        let is_open = self.is_open.lock().expect("the lock is not poisoned");
        drop(
            self.opened.wait_while(is_open, |is_open| !*is_open).expect("the lock is not poisoned"),
        );
    }
}

/// A disk on which large reads of snapshot files wait for a [`Gate`].
#[derive(Debug)]
struct SlowDisk(Arc<dyn Disk>, Arc<Gate>);

#[derive(Debug)]
struct SlowFile(Box<dyn DiskFile>, Arc<Gate>);

impl Disk for SlowDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let file = self.0.open(path, mode)?;
        let is_snapshot = path.extension().is_some_and(|extension| extension == "rdb");
        Ok(if is_snapshot { Box::new(SlowFile(file, Arc::clone(&self.1))) } else { file })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.0.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<quoris_storage::disk::DiskSpace> {
        self.0.space(dir)
    }
}

impl DiskFile for SlowFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if buffer.len() >= 1 << 20 {
            self.1.wait();
        }
        self.0.read_exact_at(buffer, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

#[test]
fn clients_get_loading_error_during_snapshot_load() {
    run_local(async {
        const BYTES: usize = 17 << 20;
        let mut env = test_env();
        let running = start_node(&env, &[]).await;
        let mut client = Client::connect(&running.server).await;
        client.send(format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n${BYTES}\r\n").as_bytes()).await;
        client.send(&vec![b'x'; BYTES]).await;
        client.assert_reply("", "+OK\r\n").await;
        client.assert_reply("SAVE", "+OK\r\n").await;
        running.shut_down().await;

        let gate = Arc::new(Gate::default());
        env.disk = Arc::new(SlowDisk(env.disk, Arc::clone(&gate)));
        env.offload = Offload::Threads;
        let port = free_port();
        let mut starting = tokio::task::spawn_local(async move {
            start_node(&env, &["--port", &port.to_string()]).await
        });
        let mut client = tokio::select! {
            client = Client::connect_when_ready(port) => client,
            _ = &mut starting => panic!("the start has ended before the node accepted a client"),
        };
        for command in ["PING", "GET big", "SET a 1", "WATCH a", "FLUSHALL", "SAVE", "DBSIZE"] {
            client.assert_reply(command, LOADING).await;
        }
        client.assert_reply("MULTI", "+OK\r\n").await;
        client.assert_reply("GET big", LOADING).await;
        let exec_abort = "-EXECABORT Transaction discarded because of previous errors.\r\n";
        client.assert_reply("EXEC", exec_abort).await;
        client.assert_reply("CONFIG SET appendfsync no", LOADING).await;
        client.assert_reply("SELECT 0", "+OK\r\n").await;
        client.send(b"INFO everything\r\n").await;
        let info = client.read_bulk().await;
        for expected in ["loading:1", "loading_start_time:", "loading_loaded_perc:0.00", "role:"] {
            assert!(info.contains(&format!("\r\n{expected}")), "{expected} in {info}");
        }
        client.send(b"HELLO 2\r\nROLE\r\nCLUSTER INFO\r\nCLIENT LIST\r\nPING\r\n").await;
        while client.read_line().await != LOADING.trim_end() {}

        gate.open();
        let running = starting.await.expect("the node starts");
        let mut client = Client::connect(&running.server).await;
        client.send(b"PING\r\n").await;
        while client.read_line().await != "+PONG" {
            client.send(b"PING\r\n").await;
        }
        client.assert_reply("STRLEN big", &format!(":{BYTES}\r\n")).await;
        client.send(b"INFO persistence\r\n").await;
        let info = client.read_bulk().await;
        assert!(info.contains("\r\nloading:0\r\n") && !info.contains("loading_"), "{info}");
        running.shut_down().await;
    });
}

#[test]
fn single_node_leads_before_it_accepts_clients() {
    run_local(async {
        let env = test_env();
        for start in ["first start", "restart"] {
            let running = start_node(&env, &["--cluster-node-timeout", "60000"]).await;
            assert!(running.server.shard.is_leader(), "{start}");
            running.shut_down().await;
        }
    });
}
