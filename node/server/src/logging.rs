//! Where log lines go: text or JSON, to a file or to the standard output.
//!
//! With `otlp-endpoint` they also go to whoever sends them there.
//!
//! A thread of its own writes them: a disk that is busy, or a terminal that nobody reads, must not keep
//! a node from its clients. Lines that nobody takes are dropped once too many of them wait.
//!
//! The subscriber is the process's, so only the binary starts it; nodes merely log.

mod forward;

use std::fs::OpenOptions;
use std::io;
use std::path::PathBuf;

use quoris_admin::telemetry::Feed;
use quoris_config::{Config, LogFormat, LogLevel};
use tracing::Subscriber;
use tracing::level_filters::LevelFilter;
use tracing_appender::non_blocking::{NonBlocking, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::{Layer as _, Registry, fmt, reload};

use self::forward::Forward;

/// The prefix of our own crates' targets.
const OURS: &str = "quoris";

/// Where openraft tells of every single attempt to reach a node that is gone, a hundred times a second.
/// That it is lost is an event, and logged once.
const REPETITIVE: [&str; 3] =
    ["openraft::core::heartbeat", "openraft::engine::handler", "openraft::replication"];

/// Why logging could not start; one line.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// The log file cannot be opened.
    #[error("logfile: cannot open '{}': {source}", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Somebody started logging before.
    #[error("logging was started twice")]
    Twice,
}

/// Changes the level of a log that is running.
#[derive(Clone, Debug)]
pub struct Logging {
    filter: reload::Handle<Targets, Registry>,
    feed: Option<Feed>,
}

impl Logging {
    /// Starts the process's log as `logfile`, `log-format` and `loglevel` say. What is returned with it
    /// has the last lines written when it is dropped.
    ///
    /// # Errors
    /// [`LoggingError`], if the file cannot be opened or the process logs already.
    pub fn start(config: &Config) -> Result<(Logging, WorkerGuard), LoggingError> {
        let (subscriber, logging, written) = build(config)?;
        tracing::subscriber::set_global_default(subscriber).map_err(|_| LoggingError::Twice)?;
        Ok((logging, written))
    }

    /// Puts another `loglevel` into effect.
    pub fn set_level(&self, level: LogLevel) {
        // It fails only if the subscriber is gone, and then there is nothing to filter.
        let _ = self.filter.reload(targets(level));
    }

    /// What is to be sent to a collector, if there is one.
    pub fn feed(&self) -> Option<&Feed> {
        self.feed.as_ref()
    }
}

type Built<S> = (S, Logging, WorkerGuard);

fn build(config: &Config) -> Result<Built<impl Subscriber + Send + Sync>, LoggingError> {
    let (writer, written) = writer(config)?;
    let (filter, handle) = reload::Layer::new(targets(config.loglevel()));
    let lines = fmt::layer().with_writer(writer).with_ansi(false);
    let lines = match config.log_format() {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let feed = config.otlp_endpoint().map(|_| Feed::default());
    let lines = match &feed {
        Some(feed) => lines.and_then(Forward::new(feed.clone())).boxed(),
        None => lines,
    };
    let subscriber = tracing_subscriber::registry().with(lines.with_filter(filter));
    Ok((subscriber, Logging { filter: handle, feed }, written))
}

/// Our own lines at the level asked for; those of libraries only where they are as grave as a
/// warning, or if everything is asked for.
fn targets(level: LogLevel) -> Targets {
    let (ours, theirs) = match level {
        LogLevel::Debug => (LevelFilter::TRACE, LevelFilter::DEBUG),
        LogLevel::Verbose => (LevelFilter::DEBUG, LevelFilter::INFO),
        LogLevel::Notice => (LevelFilter::INFO, LevelFilter::WARN),
        LogLevel::Warning => (LevelFilter::WARN, LevelFilter::ERROR),
        LogLevel::Nothing => return Targets::new(),
    };
    let repetitive = if level == LogLevel::Debug { theirs } else { LevelFilter::ERROR };
    Targets::new()
        .with_target(OURS, ours)
        .with_targets(REPETITIVE.map(|target| (target, repetitive)))
        .with_default(theirs)
}

fn writer(config: &Config) -> Result<(NonBlocking, WorkerGuard), LoggingError> {
    let Some(path) = config.logfile() else {
        return Ok(tracing_appender::non_blocking(io::stdout()));
    };
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .map_err(|source| LoggingError::Open { path: path.into(), source })?;
    Ok(tracing_appender::non_blocking(file))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tracing::subscriber::with_default;
    use tracing::{debug, info, warn};

    use super::{LogLevel, build};
    use quoris_config::Config;

    /// Lines of a log to a file, as JSON.
    fn lines(flags: &[&str], write: impl FnOnce(&super::Logging)) -> Vec<serde_json::Value> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("log");
        let file = ["--log-format", "json", "--logfile", path.to_str().expect("UTF-8")];
        let config = Config::from_flags(&[&file[..], flags].concat()).expect("valid flags");
        let (subscriber, logging, written) = build(&config).expect("the file can be opened");
        with_default(subscriber, || write(&logging));
        drop(written);
        let text = fs::read_to_string(&path).expect("a log");
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    #[test]
    fn lines_go_to_the_file_at_the_level_asked_for() {
        let lines = lines(&["--loglevel", "notice"], |logging| {
            info!(target: "quoris_server", slot = 7, "kept");
            debug!(target: "quoris_server", "too much");
            info!(target: "openraft", "a library");
            warn!(target: "openraft", "a grave library");
            warn!(target: "openraft::replication", "again and again");
            logging.set_level(LogLevel::Warning);
            info!(target: "quoris_server", "not any more");
            warn!(target: "quoris_server", "kept still");
        });
        let messages: Vec<&str> =
            lines.iter().filter_map(|line| line["message"].as_str()).collect();
        assert_eq!(messages, ["kept", "a grave library", "kept still"]);
        assert_eq!(
            (lines[0]["slot"].as_i64(), lines[0]["level"].as_str()),
            (Some(7), Some("INFO"))
        );
    }

    #[test]
    fn lines_are_kept_for_a_collector() {
        let config = Config::from_flags(&["--otlp-endpoint", "http://localhost"]).expect("valid");
        let (subscriber, logging, _written) = build(&config).expect("it logs");
        with_default(subscriber, || {
            let _node = tracing::error_span!("node", port = 7001).entered();
            info!(target: "quoris_server", slot = 7, name = "a b", "moved");
            debug!(target: "quoris_server", "too much");
        });
        let lines = logging.feed().expect("there is a collector").take().lines;
        let line = &lines[0];
        let fields = [("port", "7001"), ("slot", "7"), ("name", "a b")];
        assert_eq!((line.text.as_str(), line.level), ("moved", "INFO"));
        assert_eq!(line.fields, fields.map(|(name, value)| (name, value.to_owned())));
        assert_eq!(lines.len(), 1);
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_named() {
        let config = Config::from_flags(&["--logfile", "/nonexistent/log"]).expect("valid flags");
        let error = build(&config).err().expect("no such directory").to_string();
        assert!(error.starts_with("logfile: cannot open '/nonexistent/log': "), "{error}");
    }
}
