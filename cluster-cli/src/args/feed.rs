//! Arguments of `feed`.

use clap::{Args, Subcommand, ValueEnum};
use quoris_config::parse_memory;
use quoris_types::feed::{DEFAULT_STREAM_BYTES_MAX, Event};

use super::{ArgError, ClusterTarget};

#[derive(Debug, Subcommand)]
pub enum FeedCommand {
    /// Append every change of some keys to a stream; succeeds if the same feed exists
    Create(CreateFeed),
    /// Show the feeds, and how full they are
    List(ClusterTarget),
    /// Remove a feed and its undelivered records, and keep its stream
    Drop(DropFeed),
}

impl FeedCommand {
    pub fn target_mut(&mut self) -> &mut ClusterTarget {
        match self {
            Self::Create(CreateFeed { target, .. })
            | Self::List(target)
            | Self::Drop(DropFeed { target, .. }) => target,
        }
    }
}

#[derive(Debug, Args)]
pub struct CreateFeed {
    /// Letters, digits, dashes, dots and underscores
    pub name: String,
    /// The stream that receives the records
    #[arg(long, value_name = "KEY")]
    pub stream: String,
    /// Record only the keys that start with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// The database of the keys and of the stream
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub db: u16,
    /// The events to record, separated by commas
    #[arg(long, value_name = "EVENTS", value_delimiter = ',', value_parser = event)]
    #[arg(default_value = "set,del,expired,evicted")]
    pub events: Vec<Event>,
    /// Include the values of small keys
    #[arg(long)]
    pub values: bool,
    /// Also record each key that already exists
    #[arg(long)]
    pub existing: bool,
    /// The memory that the stream may use, such as 256mb
    #[arg(long, value_name = "BYTES", default_value_t = DEFAULT_STREAM_BYTES_MAX, value_parser = bytes)]
    pub max_bytes: u64,
    /// The policy for a full stream
    #[arg(long, value_name = "POLICY", default_value = "refuse")]
    pub when_full: FullPolicy,
    #[command(flatten)]
    pub target: ClusterTarget,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum FullPolicy {
    /// Writes to the feed's keys fail
    Refuse,
    /// Records are dropped, and a `gap` record takes their place
    Drop,
}

#[derive(Debug, Args)]
pub struct DropFeed {
    /// The name of the feed
    pub name: String,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub target: ClusterTarget,
}

fn event(text: &str) -> Result<Event, ArgError> {
    let event = Event::ALL.into_iter().find(|event| event.name() == text);
    event.ok_or(ArgError::Expected("set, del, expired or evicted"))
}

fn bytes(text: &str) -> Result<u64, ArgError> {
    parse_memory(text)
        .map(i64::unsigned_abs)
        .ok_or(ArgError::Expected("a number of bytes, or a size such as 256mb"))
}
