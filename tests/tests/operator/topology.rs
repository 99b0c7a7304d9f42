//! The shards of a cluster, parsed from `cluster-cli status --json`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use serde_json::Value;

pub const SLOT_COUNT: u64 = 16_384;

#[derive(Clone, Debug, Default)]
pub struct Topology {
    pub shards: Vec<Shard>,
}

#[derive(Clone, Debug)]
pub struct Shard {
    pub id: String,
    pub slots: Vec<RangeInclusive<u64>>,
    pub members: Vec<Member>,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub id: String,
    pub address: SocketAddr,
    pub is_leader: bool,
}

/// The elements of a JSON array.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is not an array"))
}

/// The text of a JSON string.
pub fn string(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

impl Topology {
    pub fn parse(status: &Value) -> Topology {
        let slot = |slot: &Value| slot.as_u64().expect("a slot is a number");
        let member = |node: &Value| Member {
            id: string(&node["id"]),
            address: string(&node["address"]).parse().expect("nodes have IP addresses"),
            is_leader: node["role"] == "leader",
        };
        let shard = |shard: &Value| Shard {
            id: string(&shard["id"]),
            slots: items(&shard["slots"]).iter().map(|it| slot(&it[0])..=slot(&it[1])).collect(),
            members: items(&shard["nodes"]).iter().map(member).collect(),
        };
        Topology { shards: items(&status["shards"]).iter().map(shard).collect() }
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.shards.iter().flat_map(|shard| &shard.members)
    }

    pub fn has_member(&self, id: &str) -> bool {
        self.members().any(|member| member.id == id)
    }

    pub fn shard(&self, id: &str) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.id == id)
    }

    /// The slots and the member IDs of each shard.
    pub fn layout(&self) -> Vec<(&[RangeInclusive<u64>], BTreeSet<&str>)> {
        let shards = self.shards.iter();
        shards.map(|it| (&it.slots[..], it.members.iter().map(|it| &*it.id).collect())).collect()
    }
}

impl Shard {
    pub fn slot_count(&self) -> u64 {
        self.slots.iter().map(|range| range.end() - range.start() + 1).sum()
    }

    pub fn owns(&self, slot: u64) -> bool {
        self.slots.iter().any(|range| range.contains(&slot))
    }
}
