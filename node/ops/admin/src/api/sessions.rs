//! The sessions of logged-in users.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::console::Console;
use super::node_connection::Credentials;

const IDLE_TIMEOUT: Duration = Duration::from_hours(1);
const EXPIRY_INTERVAL: Duration = Duration::from_mins(1);
/// A login beyond this limit evicts the least recently used session.
const SESSIONS_MAX: usize = 256;

/// A source of cryptographically secure random bytes.
pub(crate) type TokenSource = fn() -> [u8; 20];

/// The body of `POST /api/login`. Both fields are omitted if no password is needed.
#[derive(Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub(super) struct Login {
    user: Option<String>,
    password: Option<String>,
}

impl Login {
    pub(super) fn into_credentials(self) -> Credentials {
        let user = self.user.filter(|user| !user.is_empty());
        Some((user.unwrap_or_else(|| "default".to_owned()), self.password?))
    }
}

/// The response to a login.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct SessionDocument {
    pub(super) session: String,
    pub(super) user: String,
}

pub(super) struct Session {
    pub(super) credentials: Credentials,
    pub(super) console: tokio::sync::Mutex<Console>,
}

struct Entry {
    session: Arc<Session>,
    last_used: Instant,
}

/// The sessions by token.
pub(super) struct Sessions {
    entries: Mutex<BTreeMap<String, Entry>>,
    token_source: TokenSource,
}

impl Sessions {
    pub(super) fn new(token_source: TokenSource) -> Self {
        Self { entries: Mutex::default(), token_source }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a session and returns its token.
    pub(super) fn insert(&self, credentials: Credentials) -> String {
        let mut entries = self.entries();
        if entries.len() >= SESSIONS_MAX
            && let Some((oldest, _)) = entries.iter().min_by_key(|(_, entry)| entry.last_used)
        {
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }
        let token = hex::encode((self.token_source)());
        let session = Arc::new(Session { credentials, console: tokio::sync::Mutex::default() });
        entries.insert(token.clone(), Entry { session, last_used: Instant::now() });
        token
    }

    /// Returns a session and resets its idle timer.
    pub(super) fn get(&self, token: &str) -> Option<Arc<Session>> {
        let mut entries = self.entries();
        let entry = entries.get_mut(token)?;
        entry.last_used = Instant::now();
        Some(Arc::clone(&entry.session))
    }

    pub(super) fn remove(&self, token: &str) {
        self.entries().remove(token);
    }

    /// Ends idle sessions, which also closes their consoles.
    pub(super) async fn expire(&self) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            self.entries().retain(|_, entry| entry.last_used.elapsed() < IDLE_TIMEOUT);
        }
    }
}
