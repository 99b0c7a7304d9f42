//! `CONFIG SET` of replicated settings inside a transaction.

use quoris_config::Config;
use quoris_engine::{Args, Settings};
use quoris_topology::ClusterSettings;

/// The internal command that changes replicated settings.
pub const SETTING_COMMAND: &str = "quoris.setting";

/// Translates `CONFIG SET` into the log command that has the same effect, so that a transaction can
/// run it in order with its other writes. `None` if a value is invalid or a directive is not fully
/// replicated, or is set for the whole `cluster`; the command then runs, or fails, like any other
/// node command.
pub(crate) fn as_replicated_write(
    config: &Config,
    cluster: &ClusterSettings,
    args: &Args<'_>,
) -> Option<Vec<Vec<u8>>> {
    let values: Vec<&[u8]> = args.from(2).collect();
    let (pairs, []) = values.as_chunks::<2>() else { return None };
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|[name, value]| (*name, *value)).collect();
    let mut updated = config.clone();
    updated.set(&pairs, false).ok()?;
    let mut command = vec![SETTING_COMMAND.as_bytes().to_vec()];
    for (name, _) in pairs {
        let name = quoris_config::table::lookup(str::from_utf8(name).ok()?)?.name;
        Settings::default().get(name).filter(|_| cluster.get(name).is_none())?;
        command.extend([name.into(), updated.format_value(name)?.into_bytes()]);
    }
    Some(command)
}
