//! Set intersection, union and difference.
//!
//! The order of a result is deterministic: an intersection follows the smallest set, and a union or
//! difference follows the order of the keys in the request.

use alloc::vec::Vec;

use crate::growth::{SET_OVERHEAD, SizeMeter, text_len};
use crate::types::{Element, Members, Set, SetLimits};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Intersection,
    Union,
    /// Members of the first set that are in no other.
    Difference,
}

impl Operation {
    /// Calls `visit` for every member of the result. A missing set is treated as empty.
    pub fn for_each<'a>(
        self,
        sets: &[Option<Members<'a>>],
        limits: &SetLimits,
        visit: impl FnMut(Element<'a>),
    ) {
        match self {
            Operation::Intersection => intersection(sets).for_each(visit),
            Operation::Union => union(sets, *limits).for_each(visit),
            Operation::Difference => difference(sets, limits).for_each(visit),
        }
    }

    /// Counts the members of the result, stopping at `limit`.
    pub fn count(self, sets: &[Option<Members<'_>>], limits: &SetLimits, limit: usize) -> usize {
        match self {
            Operation::Intersection => intersection(sets).take(limit).count(),
            Operation::Union => union(sets, *limits).take(limit).count(),
            Operation::Difference => difference(sets, limits).take(limit).count(),
        }
    }

    /// Builds the result as a set. Members keep their expiration times. If a member has several, an
    /// intersection takes the earliest and other operations the latest.
    ///
    /// The result is incomplete if `meter`, which sums its size in bytes, exceeds its limit.
    pub fn collect(
        self,
        sets: &[Option<Members<'_>>],
        limits: &SetLimits,
        hash_seed: [u8; 16],
        meter: &mut SizeMeter,
    ) -> Set {
        let mut result = Set::default();
        self.for_each(sets, limits, |member| {
            if meter.add(text_len(member) + SET_OVERHEAD) {
                result.insert(member, limits);
            }
        });
        let sets_with_ttls: Vec<_> =
            sets.iter().flatten().filter(|set| set.set().is_timed()).collect();
        if sets_with_ttls.is_empty() {
            return result;
        }
        let expire_at_ms = |member: Element<'_>| {
            let expire_times =
                sets_with_ttls.iter().filter_map(|set| set.expire_time_ms(member).flatten());
            if self == Operation::Intersection { expire_times.min() } else { expire_times.max() }
        };
        let expiring =
            result.iter().filter_map(|member| Some((member.to_vec(), expire_at_ms(member)?)));
        for (member, at_ms) in expiring.collect::<Vec<_>>() {
            result.set_expire_time(&member, Some(at_ms), hash_seed);
        }
        result
    }
}

/// Iterates over the smallest set and looks up each member in the others, in order of increasing
/// size.
fn intersection<'a>(sets: &[Option<Members<'a>>]) -> impl Iterator<Item = Element<'a>> {
    let mut present: Vec<Members<'_>> = if sets.iter().any(Option::is_none) {
        Vec::new()
    } else {
        sets.iter().copied().flatten().collect()
    };
    present.sort_by_key(|set| set.len());
    let smallest = present.first().copied();
    smallest
        .into_iter()
        .flat_map(Members::iter)
        .filter(move |&member| present[1..].iter().all(|set| set.contains_element(member)))
}

/// Yields each member at its first occurrence.
fn union<'a>(sets: &[Option<Members<'a>>], limits: SetLimits) -> impl Iterator<Item = Element<'a>> {
    let mut seen = Set::default();
    let present: Vec<Members<'_>> = sets.iter().copied().flatten().collect();
    let last_index = present.len().wrapping_sub(1);
    let indexed_sets = present.into_iter().enumerate();
    let members = indexed_sets
        .flat_map(move |(index, set)| set.iter().map(move |member| (index == last_index, member)));
    members.filter_map(move |(is_last_set, member)| {
        // Members of the last set cannot recur, so they need not be recorded.
        let is_new =
            if is_last_set { !seen.contains_element(member) } else { seen.insert(member, &limits) };
        is_new.then_some(member)
    })
}

/// The members of the first set that are in none of the others.
fn difference<'a>(
    sets: &[Option<Members<'a>>],
    limits: &SetLimits,
) -> impl Iterator<Item = Element<'a>> {
    let (first, others) = sets.split_first().map_or((None, &[][..]), |(head, tail)| (*head, tail));
    let others: Vec<Members<'_>> = others.iter().copied().flatten().collect();
    let others_len = others.iter().map(|set| set.len()).sum::<usize>();
    let mut removed = Set::default();
    // Merging many small sets once is cheaper than probing each of them for every member.
    let first_if_merging = first.filter(|first| others.len() > 1 && others_len < first.len());
    if let Some(first) = first_if_merging {
        for member in others.iter().flat_map(|set| set.iter()) {
            if first.contains_element(member) {
                removed.insert(member, limits);
            }
        }
    }
    let is_kept = move |member: &Element<'_>| {
        if first_if_merging.is_some() {
            !removed.contains_element(*member)
        } else {
            others.iter().all(|set| !set.contains_element(*member))
        }
    };
    first.into_iter().flat_map(Members::iter).filter(is_kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::KeyHasher;
    use crate::settings::Settings;

    fn set(members: impl IntoIterator<Item = i64>) -> Set {
        let mut set = Set::default();
        for member in members {
            set.insert(Element::Integer(member), &limits());
        }
        set
    }

    fn limits() -> SetLimits {
        SetLimits::new(&Settings::default(), &KeyHasher::new([1; 16]))
    }

    fn evaluate(operation: Operation, sets: &[Option<Members<'_>>]) -> Vec<Element<'static>> {
        let mut members = Vec::new();
        operation.for_each(sets, &limits(), |member| match member {
            Element::Integer(value) => members.push(Element::Integer(value)),
            Element::Bytes(_) => unreachable!("only integers were added"),
        });
        members
    }

    #[test]
    fn results_have_deterministic_order() {
        let (one, two) = (set([3, 1, 2, 9]), set([2, 3, 8, 7, 6]));
        let (big, six) = (set((0..100).rev()), set([6]));
        let (one, two, big, six) = (one.at(0), two.at(0), big.at(0), six.at(0));
        let all = [Some(one), Some(two), None, Some(six)];
        let integers =
            |members: &[i64]| -> Vec<_> { members.iter().copied().map(Element::Integer).collect() };
        for (operation, sets, expected) in [
            (Operation::Intersection, &all[..2], &[3, 2][..]),
            (Operation::Intersection, &all[..3], &[]),
            (Operation::Intersection, &[Some(big), Some(two)], &[2, 3, 8, 7, 6]),
            (Operation::Intersection, &[], &[]),
            (Operation::Union, &all, &[3, 1, 2, 9, 8, 7, 6]),
            (Operation::Difference, &all[..2], &[1, 9]),
            (Operation::Difference, &[Some(two), Some(six), Some(one)], &[8, 7]),
            (Operation::Difference, &[Some(two), Some(six), Some(six)], &[2, 3, 8, 7]),
            (Operation::Difference, &[None, Some(one)], &[]),
            (Operation::Difference, &[Some(six), None], &[6]),
        ] {
            assert_eq!(evaluate(operation, sets), integers(expected), "{operation:?} of {sets:?}");
        }
        for (operation, limit, expected) in [
            (Operation::Union, usize::MAX, 7),
            (Operation::Union, 5, 5),
            (Operation::Difference, 1, 1),
            (Operation::Intersection, 1, 0),
        ] {
            assert_eq!(operation.count(&all, &limits(), limit), expected, "{operation:?}");
        }
        let collected =
            Operation::Union.collect(&all, &limits(), [1; 16], &mut SizeMeter::new(usize::MAX));
        assert_eq!(collected.len(), 7);
    }
}
