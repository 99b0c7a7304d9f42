//! A `tracing` layer that copies log records to the OTLP export queue.

use std::fmt::Debug;

use quoris_admin::telemetry::{ExportQueue, LogRecord};
use quoris_env::Clock as _;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::SystemClock;

pub(super) struct ForwardLayer {
    pub(super) queue: ExportQueue,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for ForwardLayer {
    /// Stores the span's fields, which identify the node, for attaching to its events.
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut visitor = FieldVisitor::default();
        attributes.record(&mut visitor);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(visitor);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = Vec::new();
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(visitor) = span.extensions().get::<FieldVisitor>() {
                fields.extend(visitor.fields.iter().cloned());
            }
        }
        let mut visitor = FieldVisitor::default();
        event.record(&mut visitor);
        fields.extend(visitor.fields);
        let metadata = event.metadata();
        self.queue.push_log(LogRecord {
            time_ns: SystemClock.unix_us() * 1000,
            level: metadata.level().as_str(),
            target: metadata.target(),
            text: visitor.message,
            fields,
        });
    }
}

/// Collects the message and fields of an event or span.
#[derive(Default)]
struct FieldVisitor {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for FieldVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name => self.fields.push((name, value.to_owned())),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
