//! Keyspace notifications, published to this node's subscribers.
//!
//! The engine returns events as effects of log entries, so followers publish the same events as the
//! leader. Key misses are the exception: they come from reads, so the node that serves the read
//! publishes them, and a leader passes them on to the other gateways.

use std::cell::Cell;
use std::io::Write as _;
use std::rc::Rc;

use quoris_config::{Config, KeyspaceEvents};
use quoris_engine::Args;
use quoris_engine::effects::EventClass;
use quoris_engine::spec::Traits;
use quoris_engine::{KeyState, Run};
use quoris_shard_api::{CommandInfo, Reads};

use crate::pubsub::Hub;
use crate::session::{Kind, Session};

const CHANNEL_PREFIX_BYTES_MAX: usize = "__keyspace@65535__:".len();

/// The enabled event classes.
pub struct Notifications {
    hub: Rc<Hub>,
    events: Cell<KeyspaceEvents>,
    /// The last value of `notify-keyspace-events`, so that a warning about it is logged once.
    configured: Cell<KeyspaceEvents>,
    /// The gateway of another shard needs the events, even if this node does not.
    pub(crate) is_requested_remotely: Cell<bool>,
}

impl Notifications {
    pub(crate) fn new(hub: Rc<Hub>, config: &Config) -> Self {
        let notifications = Notifications {
            hub,
            events: Cell::default(),
            configured: Cell::default(),
            is_requested_remotely: Cell::default(),
        };
        notifications.configure(config);
        notifications
    }

    pub fn events(&self) -> KeyspaceEvents {
        self.events.get()
    }

    /// Whether any event is enabled.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.events.get().is_enabled()
    }

    /// Whether `keymiss` events are enabled.
    #[inline]
    pub(crate) fn is_keymiss_enabled(&self) -> bool {
        self.events.get().contains_any(KeyspaceEvents::KEY_MISS)
    }
}

/// The `notify-keyspace-events` flag that enables `class`.
const fn keyspace_event_flag(class: EventClass) -> KeyspaceEvents {
    match class {
        EventClass::Generic => KeyspaceEvents::GENERIC,
        EventClass::String => KeyspaceEvents::STRING,
        EventClass::List => KeyspaceEvents::LIST,
        EventClass::Set => KeyspaceEvents::SET,
        EventClass::Hash => KeyspaceEvents::HASH,
        EventClass::SortedSet => KeyspaceEvents::SORTED_SET,
        EventClass::Stream => KeyspaceEvents::STREAM,
        EventClass::Module => KeyspaceEvents::MODULE,
        EventClass::Expired => KeyspaceEvents::EXPIRED,
        EventClass::Evicted => KeyspaceEvents::EVICTED,
        EventClass::New => KeyspaceEvents::NEW,
    }
}

/// Calls `publish` with the channel and the payload of each message that `enabled` has for an event.
pub(crate) fn for_each_key_message(
    enabled: KeyspaceEvents,
    class: EventClass,
    event: (&str, u16, &[u8]),
    publish: impl FnMut(&[u8], &[u8]),
) {
    if enabled.contains_any(keyspace_event_flag(class)) {
        encode_messages(enabled, event, publish);
    }
}

fn encode_messages(
    enabled: KeyspaceEvents,
    (event, db, key): (&str, u16, &[u8]),
    mut publish: impl FnMut(&[u8], &[u8]),
) {
    let (event, mut channel) = (event.as_bytes(), Vec::new());
    let channel_kinds = [
        (KeyspaceEvents::KEYSPACE, "keyspace", key, event),
        (KeyspaceEvents::KEYEVENT, "keyevent", event, key),
    ];
    for (flag, name, suffix, payload) in channel_kinds {
        if enabled.contains_any(flag) {
            channel.clear();
            channel.reserve(CHANNEL_PREFIX_BYTES_MAX + suffix.len());
            write!(channel, "__{name}@{db}__:").expect("writing to a Vec cannot fail");
            channel.extend_from_slice(suffix);
            publish(&channel, payload);
        }
    }
}

/// Whether a subscription of the client can match the channel of a notification.
pub(crate) fn may_receive_notifications(session: &Session) -> bool {
    let subscriptions = session.subscriptions.borrow();
    let names = |kind| subscriptions.iter().flat_map(move |it| it.names(kind));
    let is_compatible = |pattern: Rc<[u8]>| {
        let literal = pattern.iter().take_while(|byte| !b"*?[\\".contains(byte));
        literal.zip(b"__key").all(|(byte, expected)| byte == expected)
    };
    names(Kind::Channel).any(|name| name.starts_with(b"__key"))
        || names(Kind::Pattern).any(is_compatible)
}

impl Notifications {
    /// Applies `notify-keyspace-events`.
    pub fn configure(&self, config: &Config) {
        let requested = config.notify_keyspace_events();
        if requested.contains_any(KeyspaceEvents::UNSUPPORTED) && self.configured.get() != requested
        {
            tracing::warn!("notify-keyspace-events: o, c, S, T, I and V publish no events");
        }
        self.configured.set(requested);
        let events = if requested.is_enabled() { requested } else { KeyspaceEvents::default() };
        self.events.set(events);
    }

    /// Publishes a keyspace event if its class is enabled.
    pub(crate) fn notify(&self, class: EventClass, event: &str, db: u16, key: &[u8]) {
        if self.hub.has_subscribers() {
            for_each_key_message(self.events.get(), class, (event, db, key), |channel, payload| {
                self.hub.deliver(Kind::Channel, (channel, payload), None);
            });
        }
    }

    /// Publishes `keymiss` for each missing key that a read command accessed, unless the read ran
    /// while a log entry was being applied. Keys that expire by `now_ms` are missing. Also calls
    /// `relay` with the channel and the payload of each message.
    pub(crate) fn notify_misses(
        &self,
        definition: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        shard: &dyn Reads,
        now_ms: u64,
        mut relay: impl FnMut(&[u8], &[u8]),
    ) {
        if !matches!(definition.command.run, Run::Read(_))
            || definition.has_trait(Traits::NO_KEYMISS)
        {
            return;
        }
        // The closure always returns false, so that every key is visited.
        definition.any_key(args, |index| {
            let key = args.get(index);
            let state = shard.key_state(db, key, now_ms);
            if matches!(state, Some(KeyState::Missing | KeyState::Expired)) {
                encode_messages(self.events.get(), ("keymiss", db, key), |channel, payload| {
                    self.hub.deliver(Kind::Channel, (channel, payload), None);
                    relay(channel, payload);
                });
            }
            false
        });
    }
}
