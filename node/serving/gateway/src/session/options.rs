//! The settings that a client makes for its own connection.

use std::cell::{Cell, RefCell};

use quoris_resp::Protocol;

use crate::telemetry::trace::TraceParent;

/// Which replies a client wants (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Suppresses the replies to the current command and the next one.
    SkipNext,
    /// Suppresses the reply to the current command.
    Skip,
}

/// The settings that `RESET` restores to their defaults.
#[derive(Debug, Default)]
pub struct ClientOptions {
    /// The selected database.
    pub db: Cell<u16>,
    pub protocol: Cell<Protocol>,
    /// `CLIENT REPLY`.
    pub reply_mode: Cell<ReplyMode>,
    /// `READONLY`.
    pub readonly: Cell<bool>,
    /// The connection may access the slots that a disaster recovery is restoring.
    pub restores_slots: Cell<bool>,
    /// `CLIENT CAPA colocation`: the client routes by the colocation rules.
    pub knows_colocation: Cell<bool>,
    /// `CLIENT NO-EVICT`.
    pub no_evict: Cell<bool>,
    /// `CLIENT NO-TOUCH`.
    pub no_touch: Cell<bool>,
}

impl ClientOptions {
    /// Records that a command has its reply. Returns false if `CLIENT REPLY` suppresses that reply.
    #[inline]
    pub(crate) fn end_command(&self) -> bool {
        let mode = self.reply_mode.get();
        match mode {
            ReplyMode::On | ReplyMode::Off => {}
            ReplyMode::Skip => self.reply_mode.set(ReplyMode::On),
            ReplyMode::SkipNext => self.reply_mode.set(ReplyMode::Skip),
        }
        mode == ReplyMode::On
    }

    pub(super) fn reset(&self) {
        self.db.set(0);
        self.protocol.set(Protocol::Resp2);
        // As in Redis, `CLIENT REPLY SKIP` also applies to `RESET`.
        if self.reply_mode.get() != ReplyMode::Skip {
            self.reply_mode.set(ReplyMode::On);
        }
        for flag in [
            &self.readonly,
            &self.restores_slots,
            &self.knows_colocation,
            &self.no_evict,
            &self.no_touch,
        ] {
            flag.set(false);
        }
    }
}

/// How a client describes itself. An empty text means none.
#[derive(Default)]
pub struct ClientLabels {
    /// `CLIENT SETNAME`.
    pub name: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub library_name: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO LIB-VER`.
    pub library_version: RefCell<Vec<u8>>,
    /// `CLIENT SETINFO TRACEPARENT`.
    pub(crate) trace_parent: Cell<Option<TraceParent>>,
}

impl ClientLabels {
    #[inline]
    pub(crate) fn is_observer(&self) -> bool {
        quoris_types::observer::is_observer(&self.name.borrow())
    }

    /// The bytes allocated for the texts.
    pub(super) fn capacity(&self) -> usize {
        let texts = [&self.name, &self.library_name, &self.library_version];
        texts.iter().map(|text| text.borrow().capacity()).sum()
    }
}
