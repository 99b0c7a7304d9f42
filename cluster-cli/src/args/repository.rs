//! Arguments of the `backup` subcommands that work on a repository.

use std::{num::NonZeroUsize, path::PathBuf};

use clap::{Args, ValueHint};

use super::{AuthOptions, Output};
use crate::{endpoint::Endpoint, repository::Location};

const REPOSITORY_HELP: &str = "An existing directory, or s3://BUCKET/PREFIX. S3 is configured with \
    AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL and AWS_ALLOW_HTTP";

/// Arguments of `backup push`.
#[derive(Debug, Args)]
pub struct PushBackup {
    #[arg(help = REPOSITORY_HELP, value_hint = ValueHint::DirPath)]
    pub repository: Location,
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    /// Keep the newest N backups and the archived log that they need [default: keep all]
    #[arg(long, value_name = "N")]
    pub keep: Option<NonZeroUsize>,
    /// Also upload the log archive from the nodes' archive-dir
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub archive: Option<PathBuf>,
    /// Delete the segments in the --archive directory that no backup in the repository needs
    #[arg(long, requires = "archive")]
    pub prune_archive: bool,
    /// Record the time of the last successful push in this file, in the Prometheus text format
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub metrics_file: Option<PathBuf>,
    #[command(flatten)]
    pub auth: AuthOptions,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `backup list`.
#[derive(Debug, Args)]
pub struct ListBackups {
    #[arg(help = REPOSITORY_HELP, value_hint = ValueHint::DirPath)]
    pub repository: Location,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `backup pull`.
#[derive(Debug, Args)]
pub struct PullBackup {
    #[arg(help = REPOSITORY_HELP, value_hint = ValueHint::DirPath)]
    pub repository: Location,
    /// A new or empty directory for the backup; the log archive goes into DIR/archive
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    /// The backup to download, as shown by `backup list` [default: the newest]
    #[arg(long)]
    pub name: Option<String>,
    #[command(flatten)]
    pub output: Output,
}
