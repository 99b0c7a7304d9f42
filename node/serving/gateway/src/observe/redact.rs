//! Redacts passwords and other secrets from logged commands.

use quoris_config::table::lookup;
use quoris_engine::Args;

pub const REDACTED: &[u8] = b"(redacted)";

/// Returns a command's arguments with secrets replaced, for `MONITOR` and the command logs.
pub fn redacted<'a>(args: &Args<'a>) -> Vec<&'a [u8]> {
    // In a forwarded transaction, this internal command wraps the client's `PUBLISH`.
    let first = usize::from(args.get(0) == b"quoris.publish");
    let mut shown_args: Vec<&[u8]> = args.from(first).collect();
    for index in secret_indexes(&shown_args) {
        shown_args[index] = REDACTED;
    }
    shown_args
}

fn secret_indexes(args: &[&[u8]]) -> Vec<usize> {
    let is_keyword = |index: usize, name: &str| {
        args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
    };
    if is_keyword(0, "auth") {
        return (1..args.len()).collect();
    }
    if is_keyword(0, "hello") {
        let options = (2..args.len().saturating_sub(2)).find(|index| is_keyword(*index, "auth"));
        return options.map_or_else(Vec::new, |index| vec![index + 1, index + 2]);
    }
    if is_keyword(0, "migrate") {
        // Everything after `KEYS` is a key, even if it looks like an option.
        let end = (6..args.len()).find(|index| is_keyword(*index, "keys")).unwrap_or(args.len());
        let values_after = |name: &str, secrets: usize| {
            let option =
                (6..end).find(|index| is_keyword(*index, name)).map_or(end, |index| index + 1);
            option..(option + secrets).min(end)
        };
        return values_after("auth", 1).chain(values_after("auth2", 2)).collect();
    }
    if is_keyword(0, "acl")
        && ["setuser", "getuser", "deluser"].iter().any(|name| is_keyword(1, name))
    {
        return (2..args.len()).collect();
    }
    if is_keyword(0, "cluster") && is_keyword(1, "secret") {
        return (4..args.len()).collect();
    }
    if is_keyword(0, "config") && is_keyword(1, "set") {
        let values = (3..args.len()).step_by(2);
        return values.filter(|index| is_sensitive(args[index - 1])).collect();
    }
    Vec::new()
}

fn is_sensitive(name: &[u8]) -> bool {
    let name = str::from_utf8(name).unwrap_or_default();
    lookup(name).is_some_and(|directive| directive.sensitive)
}

#[cfg(test)]
mod tests {
    use super::secret_indexes;

    #[test]
    fn finds_password_arguments() {
        let table: &[(&str, &[usize])] = &[
            ("AUTH secret", &[1]),
            ("auth default secret", &[1, 2]),
            ("HELLO 3 AUTH default secret SETNAME x", &[3, 4]),
            ("hello 3 setname x", &[]),
            ("hello 3 auth", &[]),
            ("MIGRATE host 1 key 0 9 COPY AUTH secret KEYS auth x", &[8]),
            ("migrate host 1 key 0 9 auth2 me secret", &[7, 8]),
            ("migrate host 1 key 0 9 auth", &[]),
            ("config set maxclients 9 REQUIREPASS secret", &[5]),
            ("config set requirepass", &[]),
            ("ACL SETUSER al on >secret", &[2, 3, 4]),
            ("acl deluser al", &[2]),
            ("cluster secret accept 1 sealed", &[4]),
            ("acl cat read", &[]),
            ("set auth secret", &[]),
        ];
        for (request, expected) in table {
            let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
            assert_eq!(secret_indexes(&args), *expected, "{request}");
        }
    }
}
