//! `LOLWUT`: generated art and the server version.

use std::fmt::Write as _;

use quoris_engine::spec::{Categories, Flags, Group, Spec, integer};
use quoris_engine::{Args, REDIS_VERSION, Rng};
use quoris_resp::Writer;

use crate::declare::{NodeCommand, NodeCx, Scope};

pub(super) const COMMANDS: &[NodeCommand] = &[LOLWUT];

/// `LOLWUT [VERSION version]`
const LOLWUT: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    Spec::new("lolwut", Group::Server, "5.0.0", "Shows a picture and the version.")
        .categories(Categories::READ)
        .redis_difference("One picture, whatever the version.")
        .args(&[integer("version").after("VERSION").optional()])
        .arity(-1)
        .flags(Flags::FAST),
    lolwut,
);

/// Columns and rows of the picture.
const SIZE: (usize, usize) = (48, 12);

fn lolwut(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    let mut text = draw_voronoi(cx.server.entropy.next_u64());
    let version = env!("CARGO_PKG_VERSION");
    text.push_str("\nSlots in search of a leader. ");
    let _ = writeln!(text, "Redis ver. {REDIS_VERSION}, Quoris ver. {version}");
    reply.verbatim("txt", text.as_bytes());
}

/// Draws a Voronoi diagram of three randomly placed sites.
fn draw_voronoi(seed: u64) -> String {
    const SITES: [(char, char); 3] = [('A', '.'), ('B', ':'), ('C', ' ')];
    let (columns, rows) = SIZE;
    let mut rng = Rng::new(seed);
    let positions: Vec<(usize, usize)> =
        SITES.iter().map(|_| (rng.below(columns), rng.below(rows))).collect();
    let mut text = String::new();
    for row in 0..rows {
        for column in 0..columns {
            // A row is twice as high as a column is wide.
            let distance = |position: &(usize, usize)| {
                position.0.abs_diff(column).pow(2) + (2 * position.1.abs_diff(row)).pow(2)
            };
            let nearest =
                (0..positions.len()).min_by_key(|&index| distance(&positions[index])).unwrap_or(0);
            let (name, fill) = SITES[nearest];
            text.push(if distance(&positions[nearest]) == 0 { name } else { fill });
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn picture_has_fixed_dimensions() {
        for seed in 0..20 {
            let text = super::draw_voronoi(seed);
            assert_eq!(text.lines().count(), super::SIZE.1);
            assert!(text.lines().all(|line| line.len() == super::SIZE.0));
        }
    }
}
