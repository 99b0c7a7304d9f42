//! `SCAN` over all databases of a server.

use quoris_resp::Reply;

use super::{info::fetch_info, values::call_classifying_errors};
use crate::{
    args::selection::DbKey,
    connect::{Connection, ReplyExt as _},
    error::{CliError, CliResult},
};

pub struct Scan {
    server: Connection,
    /// The databases that remain. The last one is being scanned.
    databases: Vec<u16>,
    cursor: String,
    /// The number of keys at the start.
    pub total: u64,
}

impl Scan {
    pub async fn new(mut server: Connection) -> CliResult<Scan> {
        let info = fetch_info(&mut server).await?;
        // A server that is loading reports fewer databases than it has.
        if info.number("loading") != 0 {
            return Err(CliError::unreachable(format!(
                "{} is loading its data",
                server.endpoint()
            )));
        }
        let databases = info.databases().into_iter().map(|(db, _)| db).collect();
        Ok(Scan { server, databases, cursor: "0".to_owned(), total: info.key_count() })
    }

    /// Leaves out the other databases.
    pub fn only_database(mut self, db: u16) -> Scan {
        self.databases.retain(|other| *other == db);
        self
    }

    /// Returns some keys of one database.
    pub async fn next(&mut self) -> CliResult<Option<Vec<DbKey>>> {
        let Some(&db) = self.databases.last() else { return Ok(None) };
        if self.cursor == "0" {
            call_classifying_errors(&mut self.server, &["SELECT", &db.to_string()]).await?;
        }
        let args = ["SCAN", &self.cursor, "COUNT", "512"];
        let reply = call_classifying_errors(&mut self.server, &args).await?;
        let [cursor, keys] = reply.items() else {
            let server = self.server.endpoint();
            return Err(CliError::aborted(format!("{server} sent a malformed reply to SCAN")));
        };
        self.cursor = cursor.text().unwrap_or_default();
        if self.cursor == "0" {
            self.databases.pop();
        }
        let keys = keys.items().iter().filter_map(Reply::as_bytes);
        Ok(Some(keys.map(|key| (db, key.to_vec())).collect()))
    }
}
