//! Log output: text or JSON, written to a file or stdout.
//!
//! If `otlp-endpoint` is set, records are also queued for the OTLP exporter.
//!
//! A dedicated thread writes the lines, so that a slow disk or a blocked terminal cannot stall a
//! node. Lines are dropped when that thread's queue is full.
//!
//! The `tracing` subscriber is process-wide, so only the binary installs it.

mod file;
mod forward;

use std::io;
use std::path::PathBuf;

use quoris_admin::telemetry::ExportQueue;
use quoris_config::{Config, LogFormat, LogLevel};
use quoris_consensus::{MUTED_LOG_TARGETS, NOISY_LOG_TARGETS};
use tracing::Subscriber;
use tracing::level_filters::LevelFilter;
use tracing_appender::non_blocking::{NonBlocking, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::{Layer as _, Registry, fmt, reload};

use self::file::LogFile;
use self::forward::ForwardLayer;

/// The `tracing` target prefix of the Quoris crates.
const QUORIS_TARGET: &str = "quoris";

/// The reason logging could not be initialized.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    #[error("logfile: cannot open '{}': {source}", path.display())]
    Open { path: PathBuf, source: io::Error },
    /// A global subscriber is already installed.
    #[error("logging is already initialized")]
    AlreadyInitialized,
}

/// A handle for changing the log level at runtime and for reaching the OTLP export queue.
#[derive(Clone, Debug)]
pub struct Logging {
    filter: reload::Handle<Targets, Registry>,
    export_queue: Option<ExportQueue>,
}

impl Logging {
    /// Installs the global subscriber according to `logfile`, `log-format` and `loglevel`. Dropping
    /// the returned guard flushes buffered lines.
    ///
    /// # Errors
    /// Returns a [`LoggingError`] if the log file cannot be opened or a subscriber is already
    /// installed.
    pub fn start(config: &Config) -> Result<(Logging, WorkerGuard), LoggingError> {
        let (subscriber, logging, guard) = build_subscriber(config)?;
        tracing::subscriber::set_global_default(subscriber)
            .map_err(|_| LoggingError::AlreadyInitialized)?;
        Ok((logging, guard))
    }

    /// Applies a new `loglevel`.
    pub fn set_level(&self, level: LogLevel) {
        // Reloading fails only if the subscriber has been dropped.
        let _ = self.filter.reload(level_filter(level));
    }

    /// Returns the OTLP export queue, or `None` if `otlp-endpoint` is not set.
    pub fn export_queue(&self) -> Option<&ExportQueue> {
        self.export_queue.as_ref()
    }
}

type LoggingParts<S> = (S, Logging, WorkerGuard);

fn build_subscriber(
    config: &Config,
) -> Result<LoggingParts<impl Subscriber + Send + Sync>, LoggingError> {
    let (writer, guard) = open_writer(config)?;
    let (filter, handle) = reload::Layer::new(level_filter(config.loglevel()));
    let layer = fmt::layer().with_writer(writer).with_ansi(false);
    let layer = match config.log_format() {
        LogFormat::Text => layer.boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    };
    let queue = config.otlp_endpoint().map(|_| ExportQueue::default());
    let layer = match &queue {
        Some(queue) => layer.and_then(ForwardLayer { queue: queue.clone() }).boxed(),
        None => layer,
    };
    let subscriber = tracing_subscriber::registry().with(layer.with_filter(filter));
    Ok((subscriber, Logging { filter: handle, export_queue: queue }, guard))
}

/// Builds the filter for `level`. Dependencies are logged one level less verbosely than the Quoris
/// crates.
fn level_filter(level: LogLevel) -> Targets {
    let (quoris_level, dependency_level) = match level {
        LogLevel::Debug => (LevelFilter::TRACE, LevelFilter::DEBUG),
        LogLevel::Verbose => (LevelFilter::DEBUG, LevelFilter::INFO),
        LogLevel::Notice => (LevelFilter::INFO, LevelFilter::WARN),
        LogLevel::Warning => (LevelFilter::WARN, LevelFilter::ERROR),
        LogLevel::Nothing => return Targets::new(),
    };
    let noisy = if level == LogLevel::Debug { dependency_level } else { LevelFilter::ERROR };
    Targets::new()
        .with_target(QUORIS_TARGET, quoris_level)
        .with_targets(NOISY_LOG_TARGETS.map(|target| (target, noisy)))
        .with_targets(MUTED_LOG_TARGETS.map(|target| (target, LevelFilter::OFF)))
        .with_default(dependency_level)
}

fn open_writer(config: &Config) -> Result<(NonBlocking, WorkerGuard), LoggingError> {
    let Some(path) = config.logfile() else {
        return Ok(tracing_appender::non_blocking(io::stdout()));
    };
    let file =
        LogFile::open(path).map_err(|source| LoggingError::Open { path: path.into(), source })?;
    Ok(tracing_appender::non_blocking(file))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tracing::subscriber::with_default;
    use tracing::{debug, info, warn};

    use super::{LogLevel, build_subscriber};
    use quoris_config::Config;

    /// Runs `write` with a JSON log file and returns the parsed lines.
    fn logged_lines(flags: &[&str], write: impl FnOnce(&super::Logging)) -> Vec<serde_json::Value> {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let path = directory.path().join("log");
        let file = ["--log-format", "json", "--logfile", path.to_str().expect("the path is UTF-8")];
        let config = Config::from_flags(&[&file[..], flags].concat()).expect("the flags are valid");
        let (subscriber, logging, guard) =
            build_subscriber(&config).expect("the file can be opened");
        with_default(subscriber, || write(&logging));
        drop(guard);
        let text = fs::read_to_string(&path).expect("the log file is readable");
        text.lines()
            .map(|line| serde_json::from_str(line).expect("each log line is JSON"))
            .collect()
    }

    #[test]
    fn log_file_respects_level() {
        let lines = logged_lines(&["--loglevel", "notice"], |logging| {
            info!(target: "quoris_server", slot = 7, "info message");
            debug!(target: "quoris_server", "debug message");
            info!(target: "openraft", "dependency info");
            warn!(target: "openraft", "dependency warning");
            warn!(target: "openraft::replication", "noisy warning");
            tracing::error!(target: "openraft::raft::raft_inner", "muted error");
            logging.set_level(LogLevel::Warning);
            info!(target: "quoris_server", "info after level change");
            warn!(target: "quoris_server", "warning message");
        });
        let messages: Vec<&str> =
            lines.iter().filter_map(|line| line["message"].as_str()).collect();
        assert_eq!(messages, ["info message", "dependency warning", "warning message"]);
        assert_eq!(
            (lines[0]["slot"].as_i64(), lines[0]["level"].as_str()),
            (Some(7), Some("INFO"))
        );
    }

    #[test]
    fn records_are_queued_for_otlp_export() {
        let config = Config::from_flags(&["--otlp-endpoint", "http://localhost"])
            .expect("the flags are valid");
        let (subscriber, logging, _guard) =
            build_subscriber(&config).expect("logging is initialized");
        with_default(subscriber, || {
            let _node = tracing::error_span!("node", port = 7001).entered();
            info!(target: "quoris_server", slot = 7, name = "a b", "moved");
            debug!(target: "quoris_server", "debug message");
        });
        let lines = logging.export_queue().expect("otlp-endpoint is set").take().records;
        let line = &lines[0];
        let fields = [("port", "7001"), ("slot", "7"), ("name", "a b")];
        assert_eq!((line.text.as_str(), line.level), ("moved", "INFO"));
        assert_eq!(line.fields, fields.map(|(name, value)| (name, value.to_owned())));
        assert_eq!(lines.len(), 1);
    }

    #[test]
    fn open_error_names_the_log_file() {
        let config =
            Config::from_flags(&["--logfile", "/nonexistent/log"]).expect("the flags are valid");
        let error = build_subscriber(&config).err().expect("no such directory").to_string();
        assert!(error.starts_with("logfile: cannot open '/nonexistent/log': "), "{error}");
    }
}
