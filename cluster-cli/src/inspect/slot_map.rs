//! Draws slot ownership as a grid of shard letters.

use crate::{connect::naming::shard_letter, view::Owners};

const CELL_SLOTS: usize = 64;
const ROW_CELLS: usize = 64;

/// Returns the most frequent owner in each cell of `cell_slots` slots; `None` stands for unowned.
pub fn cell_owners(owners: &Owners, cell_slots: usize) -> Vec<Option<usize>> {
    let owner_of = |cell: &[Option<usize>]| {
        let count = |owner| cell.iter().filter(|other| **other == owner).count();
        cell.iter().copied().max_by_key(|owner| count(*owner)).flatten()
    };
    owners.chunks(cell_slots).map(owner_of).collect()
}

/// Draws four rows of 4,096 slots, with one letter per 64 slots and `.` for unowned ones.
pub fn draw(owners: &Owners) -> String {
    let letters: Vec<char> = cell_owners(owners, CELL_SLOTS)
        .into_iter()
        .map(|owner| owner.map_or('.', shard_letter))
        .collect();
    let row = |(index, row): (usize, &[char])| {
        let first = index * CELL_SLOTS * ROW_CELLS;
        format!("{first:>5}  {}\n", row.iter().collect::<String>())
    };
    letters.chunks(ROW_CELLS).enumerate().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, slot_ranges};

    #[test]
    fn every_letter_stands_for_sixty_four_slots() {
        let mut view = healthy_view();
        view.shards[1].slots = slot_ranges(&[(8192, 12287), (12352, 16383)]);
        let map = draw(&view.owners());
        let rows: Vec<&str> = map.lines().collect();
        assert_eq!(rows[0], format!("    0  {}", "A".repeat(64)));
        assert_eq!(rows[3], format!("12288  .{}", "B".repeat(63)));
        assert_eq!(rows.len(), 4);
    }
}
