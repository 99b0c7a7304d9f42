//! A `tracing` layer that copies log records to the OTLP export queue.

use std::fmt::{Debug, Write as _};

use quoris_admin::telemetry::{Feed, Line};
use quoris_world::Clock as _;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::SystemClock;

pub(super) struct Forward {
    feed: Feed,
}

impl Forward {
    pub(super) fn new(feed: Feed) -> Self {
        Forward { feed }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Forward {
    /// Stores the span's fields, which identify the node, for attaching to its events.
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut words = Words::default();
        attributes.record(&mut words);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(words);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = Vec::new();
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(words) = span.extensions().get::<Words>() {
                fields.extend(words.fields.iter().cloned());
            }
        }
        let mut words = Words::default();
        event.record(&mut words);
        fields.extend(words.fields);
        let metadata = event.metadata();
        self.feed.line(Line {
            time_ns: SystemClock.unix_us() * 1000,
            level: metadata.level().as_str(),
            target: metadata.target(),
            text: words.text,
            fields,
        });
    }
}

/// Collects the message and fields of an event or span.
#[derive(Default)]
struct Words {
    text: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for Words {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.text),
            name => self.fields.push((name, value.to_owned())),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => write!(self.text, "{value:?}").expect("writing to a String cannot fail"),
            name => self.fields.push((name, format!("{value:?}"))),
        }
    }
}
