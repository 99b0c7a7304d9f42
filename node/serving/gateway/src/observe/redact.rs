//! Redacts passwords and other secrets from logged commands.

use super::ExecutedCommand;

const REDACTED: &[u8] = b"(redacted)";

/// Returns a command's arguments with secrets replaced, for `MONITOR` and the command logs.
pub(crate) fn redacted<'a>(
    ExecutedCommand { entry, args, .. }: &ExecutedCommand<'a>,
) -> Vec<&'a [u8]> {
    // In a forwarded transaction, this internal command wraps the client's `PUBLISH`.
    let first = usize::from(args.get(0) == b"quoris.publish");
    let mut shown_args: Vec<&[u8]> = args.from(first).collect();
    for index in entry.command.spec.secrets.map(|find| find(args)).unwrap_or_default() {
        shown_args[index] = REDACTED;
    }
    shown_args
}
