//! Bank workload: optimistic transfers that `WATCH` two accounts, read them and write the new
//! balances, subject to an overdraft limit.

use quoris_resp::Reply;

use super::Context;
use crate::client::Client;
use crate::history::{Completion, Invocation};

/// The hash tag of all accounts, and their key in the history.
const BANK: &str = "{bank}";
/// The number of accounts. Each starts at zero.
pub(crate) const ACCOUNTS: usize = 4;
/// The overdraft limit of an account.
pub const OVERDRAFT_MAX: i64 = 50;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        if context.rng.percent(30) {
            read(context, &mut client).await;
        } else {
            transfer(context, &mut client).await;
        }
        context.think().await;
    }
}

/// Reads all accounts.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    while !read(context, &mut client).await {}
}

async fn transfer(context: &mut Context, client: &mut Client) {
    let from = context.rng.below(ACCOUNTS as u64) as usize;
    let to = (from + 1 + context.rng.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
    let amount = 1 + context.rng.below(30) as i64;
    let [source, target] = [context.key_in(BANK, from), context.key_in(BANK, to)];
    let Some(balances) = client.watch(&[&source, &target]).await else { return };
    let [source_balance, target_balance] =
        [parse_balance(&balances[0]) - amount, parse_balance(&balances[1]) + amount];
    if source_balance < -OVERDRAFT_MAX {
        // If UNWATCH fails, the next EXEC is merely more likely to abort.
        client.request(&["UNWATCH"]).await;
        return;
    }
    let operation = context.record_invocation(BANK, Invocation::Transfer { from, to, amount });
    let [source_balance, target_balance] = [source_balance.to_string(), target_balance.to_string()];
    let outcome = client
        .exec(&[&["SET", &source, &source_balance], &["SET", &target, &target_balance]])
        .await;
    let to_completion =
        |reply: &Reply| if *reply == Reply::Null { Completion::Refused } else { Completion::Ok };
    context.record_outcome(&operation, outcome, to_completion);
}

/// Reads all balances in one transaction and returns whether a reply arrived.
async fn read(context: &mut Context, client: &mut Client) -> bool {
    let operation = context.record_invocation(BANK, Invocation::ReadAccounts);
    let names: Vec<String> = (0..ACCOUNTS).map(|it| context.key_in(BANK, it)).collect();
    let gets: Vec<[&str; 2]> = names.iter().map(|name| ["GET", name.as_str()]).collect();
    let gets: Vec<&[&str]> = gets.iter().map(|get| &get[..]).collect();
    let outcome = client.transaction(&gets).await;
    context.record_outcome(&operation, outcome, |reply| {
        let replies = reply.as_slice().expect("EXEC returns an array when no key is watched");
        Completion::Balances(replies.iter().map(parse_balance).collect())
    })
}

fn parse_balance(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        reply => reply.as_str().and_then(|text| text.parse().ok()).expect("a balance is a number"),
    }
}
