//! `GROUPBY`. A shard forms partial groups from its rows, and the coordinator merges them.

use std::collections::BTreeMap;

use super::pipeline::{Rows, sort};
use super::reducers::{Reducer, State};
use super::value::{self, Value};
use crate::codec::{Decoder, Encoder};
use crate::error::{Error, Result};
use crate::work::Work;

const GROUP_BYTES: usize = 160;

#[derive(Clone, Debug)]
pub(super) struct Grouping {
    /// The columns whose values make a group.
    pub keys: Vec<usize>,
    pub reducers: Vec<Reducer>,
    /// The width of the resulting rows.
    pub width: usize,
}

/// Each has its memory reserved.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Groups {
    /// The position in `groups` for the values of the keys.
    positions: BTreeMap<Vec<Value>, usize>,
    groups: Vec<Group>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Group {
    /// The least [origin](super::reducers) of its rows, and its number among the groups of that row.
    first: (Vec<u8>, u64),
    states: Vec<State>,
}

impl Groups {
    pub(super) fn add_row(
        &mut self,
        grouping: &Grouping,
        row: &[Value],
        origin: &[u8],
        work: &mut Work<'_>,
    ) -> Result {
        let mut positions = Vec::new();
        self.locate(grouping, row, origin, &mut positions, work)?;
        work.release(size_of_val(&*positions));
        for position in positions {
            work.spend(8 + 2 * grouping.reducers.len())?;
            let mut states = grouping.reducers.iter().zip(&mut self.groups[position].states);
            states.try_for_each(|(reducer, state)| reducer.add(state, row, origin, work))?;
        }
        Ok(())
    }

    /// Appends the positions of a row's groups, and reserves their memory. A row with a list belongs
    /// to the group of each element.
    pub(super) fn locate(
        &mut self,
        grouping: &Grouping,
        row: &[Value],
        origin: &[u8],
        positions: &mut Vec<usize>,
        work: &mut Work<'_>,
    ) -> Result {
        let choices = |&column: &usize| match row[column].elements() {
            [] | [Value::Missing] => &[Value::Null],
            elements => elements,
        };
        let count = grouping
            .keys
            .iter()
            .map(choices)
            .fold(1, |count, list| list.len().saturating_mul(count));
        work.hold(count.saturating_mul(size_of::<usize>()))?;
        for combination in 0..count {
            let mut rest = combination;
            let choose = |list: &[Value]| {
                let value = list[rest % list.len()].clone();
                rest /= list.len();
                value
            };
            let key = grouping.keys.iter().map(choices).map(choose).collect();
            positions.push(self.position(grouping, key, (origin, combination as u64), work)?);
        }
        Ok(())
    }

    /// Finds or creates a group, and notes that it has a row at `first`.
    fn position(
        &mut self,
        grouping: &Grouping,
        key: Vec<Value>,
        first: (&[u8], u64),
        work: &mut Work<'_>,
    ) -> Result<usize> {
        let key_bytes = value::memory_bytes(&key);
        work.spend(100 + key_bytes)?;
        let position = *self.positions.entry(key).or_insert(self.groups.len());
        match self.groups.get_mut(position) {
            Some(group) if first < (&group.first.0, group.first.1) => {
                group.first = (first.0.to_vec(), first.1)
            }
            Some(_) => {}
            None => {
                work.reserve(
                    GROUP_BYTES
                        + key_bytes
                        + first.0.len()
                        + grouping.reducers.len() * size_of::<State>(),
                )?;
                let states = grouping.reducers.iter().map(|reducer| reducer.start()).collect();
                self.groups.push(Group { first: (first.0.to_vec(), first.1), states });
            }
        }
        Ok(position)
    }

    /// The state of a reducer in a group that [`Groups::locate`] has found.
    #[inline]
    pub(super) fn state(&mut self, position: usize, reducer: usize) -> &mut State {
        &mut self.groups[position].states[reducer]
    }

    pub(super) fn merge(
        &mut self,
        grouping: &Grouping,
        other: Groups,
        work: &mut Work<'_>,
    ) -> Result {
        for (key, Group { first, states }) in other.into_groups() {
            if key.len() != grouping.keys.len() || states.len() != grouping.reducers.len() {
                return Err(Error::Malformed);
            }
            let position = self.position(grouping, key, (&first.0, first.1), work)?;
            for ((reducer, state), other) in
                grouping.reducers.iter().zip(&mut self.groups[position].states).zip(states)
            {
                reducer.merge(state, other, work)?;
            }
        }
        Ok(())
    }

    fn into_groups(mut self) -> impl Iterator<Item = (Vec<Value>, Group)> {
        self.positions
            .into_iter()
            .map(move |(key, position)| (key, std::mem::take(&mut self.groups[position])))
    }

    /// Returns a row for each group, in the order of their first rows. It has the values of the keys,
    /// followed by the results of the reducers.
    pub(super) fn into_rows(self, grouping: &Grouping, work: &mut Work<'_>) -> Result<Rows> {
        let by_first = |left: &(_, Group), right: &(_, Group)| left.1.first.cmp(&right.1.first);
        let mut rows = Vec::new();
        for (mut row, group) in sort(self.into_groups().collect(), &by_first, &|_| 20, work)? {
            work.spend(100 * (1 + grouping.reducers.len()))?;
            for (reducer, state) in grouping.reducers.iter().zip(group.states) {
                row.push(reducer.finish(state, work)?);
            }
            work.hold((grouping.width - row.len()) * size_of::<Value>())?;
            row.resize(grouping.width, Value::Missing);
            rows.push(row);
        }
        Ok(Rows { total: rows.len(), rows })
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.list(&self.positions, |out, (key, position)| {
            let Group { first, states } = &self.groups[*position];
            out.list(key, |out, value| value.encode(out));
            out.bytes(&first.0);
            out.integer(first.1);
            out.list(states, |out, state| state.encode(out));
        });
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let mut groups = Vec::new();
        let positions = input.list(|input| {
            let key = input.list(|input| Value::decode(input, true))?;
            groups.push(Group {
                first: (input.bytes()?, input.integer()?),
                states: input.list(State::decode)?,
            });
            Ok((key, groups.len() - 1))
        })?;
        Ok(Groups { positions, groups })
    }
}
