//! Checks the operations against the final state.

use super::*;

impl World {
    pub(super) fn read(&self, at: usize, command: String) -> Vec<u8> {
        self.shards[at].nodes[self.shards[at].leader].state.run_reads(&encode(&[command]))
    }

    pub(super) fn queued_count(&self) -> usize {
        let length = |at| integer(&self.read(at, format!("LLEN {}", QUEUES[at]))).unwrap();
        (0..QUEUES.len()).map(length).sum::<i64>() as usize
    }

    pub(super) fn check_history(&self) {
        let operations = &self.operations;
        let entries = self.shards.iter().flat_map(|it| &it.log);
        let pushed = entries.filter(|it| it.1.starts_with(b"*3\r\n$5\r\nRPUSH")).count();
        let pops = || operations.iter().filter(|it| it.form == Form::Pop && !it.has_failed);
        let possible = pops().filter(|it| it.done.is_some()).count()..=pops().count();
        assert!(possible.contains(&(pushed - self.queued_count())), "each pop takes one element");

        let writers_of = |key: usize| {
            let value = self.read(key % 3, format!("GET {}", KEYS[key]));
            let numbers = bulk(&value).chunks(DIGITS).map(|it| str::from_utf8(it).unwrap().parse());
            numbers.collect::<Result<Vec<usize>, _>>().unwrap()
        };
        let writers: Vec<_> = (0..KEYS.len()).map(writers_of).collect();
        // The first operation of each pair precedes the second.
        let mut order: Vec<_> =
            writers.iter().flat_map(|it| it.windows(2)).map(|it| (it[0], it[1])).collect();
        for (number, operation) in operations.iter().enumerate() {
            let written = operation.keys.iter().filter(|it| it.1);
            let counts: Vec<_> = written
                .map(|it| writers[it.0].iter().filter(|it| **it == number).count())
                .collect();
            let is_everywhere = |count| counts.iter().all(|it| *it == count);
            assert!(
                is_everywhere(1) && !operation.has_failed
                    || is_everywhere(0) && operation.done.is_none(),
                "{number} was executed {counts:?} times: {operation:?}"
            );
            let versions = operation.done.iter().flat_map(|it| &it.1);
            for (&(key, writes), &version) in operation.keys.iter().zip(versions) {
                let previous = writers[key][..version].last().copied();
                if writes {
                    assert_eq!(previous, Some(number), "a wrong reply: {operation:?}");
                } else {
                    order.extend(previous.map(|it| (it, number)));
                    order.extend(writers[key].get(version).map(|it| (number, *it)));
                }
            }
        }
        // Finds the earliest instant at which each operation can have taken effect.
        let mut instants: Vec<_> = operations.iter().map(|it| it.started_at).collect();
        for pass in 0.. {
            let before = instants.clone();
            for &(first, second) in &order {
                instants[second] = instants[second].max(instants[first] + Duration::from_nanos(1));
            }
            if instants == before {
                break;
            }
            assert!(pass < operations.len(), "the history is not serializable");
        }
        for (operation, instant) in operations.iter().zip(instants) {
            let is_in_time = operation.done.as_ref().is_none_or(|it| instant < it.0 + ROUND);
            assert!(is_in_time, "the order contradicts real time: {operation:?}");
        }
    }
}
