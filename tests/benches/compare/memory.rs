//! Memory per key and per element, against the smaller of Redis and Valkey.
//!
//! The data set of an empty server doubles until that adds a given amount to its resident set. The
//! result is the growth in the last step, which cancels fixed costs such as code, buffers and the log
//! cache. Each hash table doubles once per step, so its load factor is the same at every size.

use anyhow::{Context as _, Result, ensure};
use quoris_tests::prerequisite::Product;

use crate::data_set::{DataSet, Ttl, Type};
use crate::page::report;
use crate::pipeline::Connection;
use crate::servers::{self, Durability, Server};
use crate::table::median;
use crate::{BenchOptions, filter};

const GROWTH_BYTES: u64 = 32 << 20;
const QUICK_GROWTH_BYTES: u64 = 4 << 20;
/// The number of items before the first doubling.
const FIRST_COUNT: usize = 15;
/// The number of cells of the grid on the performance page.
const WORST_COUNT: usize = 3;

const ELEMENT_COUNTS: [usize; 5] = [1, 3, 10, 100, 1000];
const MIXED_BYTES: &[usize] = &[8, 20, 8, 80, 40, 8, 500];
const ELEMENT_BYTES: [&[usize]; 4] = [&[8], &[80], &[500], MIXED_BYTES];

/// The unit of a result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    Key,
    /// An element of the only key.
    Element,
}

struct Case {
    name: String,
    data: DataSet,
    item: Item,
}

impl Case {
    /// A case with a name such as `hash 10×80 B, TTL`.
    fn of_keys(data: DataSet) -> Case {
        let size = match data.element_bytes {
            [bytes] => format!("{bytes} B"),
            _ => "mixed".to_owned(),
        };
        let ttl = match data.ttl {
            Ttl::None => "",
            Ttl::Key => ", TTL",
            Ttl::Fields => ", field TTLs",
        };
        let name = match data.value_type {
            Type::String => format!("string {size}{ttl}"),
            other => format!("{} {}×{size}{ttl}", other.name(), data.elements),
        };
        Case { name, data, item: Item::Key }
    }
}

/// The cases that the page always shows.
fn examples() -> Vec<Case> {
    let string = DataSet::new(Type::String, 1, &[32]);
    let job = DataSet::new(Type::Hash, 6, &[100, 8, 13, 13, 2, 2]);
    let mut cases = vec![
        Case::of_keys(string),
        Case::of_keys(DataSet { ttl: Ttl::Key, ..string }),
        Case { name: "hash like a BullMQ job".to_owned(), data: job, item: Item::Key },
        Case::of_keys(DataSet::new(Type::List, 3, &[4])),
        Case::of_keys(DataSet::new(Type::Set, 3, &[80])),
        Case::of_keys(DataSet::new(Type::SortedSet, 5, &[4])),
    ];
    cases.extend(Type::COLLECTIONS.map(|value_type| Case {
        name: format!("{} element 16 B", value_type.name()),
        data: DataSet::new(value_type, 1, &[16]),
        item: Item::Element,
    }));
    cases
}

fn grid() -> Vec<Case> {
    let mut cells = Vec::new();
    let mut add = |value_type, counts: &[usize], sizes: &[&'static [usize]], ttl| {
        for elements in counts {
            let data = |bytes| DataSet { ttl, ..DataSet::new(value_type, *elements, bytes) };
            cells.extend(sizes.iter().copied().map(data).map(Case::of_keys));
        }
    };
    add(Type::String, &[1], &ELEMENT_BYTES, Ttl::None);
    add(Type::String, &[1], &ELEMENT_BYTES, Ttl::Key);
    for value_type in Type::COLLECTIONS {
        add(value_type, &ELEMENT_COUNTS, &ELEMENT_BYTES, Ttl::None);
        // The TTL of a key matters only beside a small value.
        add(value_type, &[3], &ELEMENT_BYTES[..2], Ttl::Key);
    }
    add(Type::Hash, &ELEMENT_COUNTS, &ELEMENT_BYTES[..2], Ttl::Fields);
    cells
}

/// Resident bytes per item.
struct Row {
    name: String,
    quoris: f64,
    smaller_peer: f64,
}

impl Row {
    fn ratio(&self) -> f64 {
        self.quoris / self.smaller_peer
    }
}

/// Prints the cases that `filter` selects, and reports the examples and the worst of the others.
pub fn run(options: BenchOptions, filter: &str) -> Result<()> {
    let growth_bytes = if options.quick { QUICK_GROWTH_BYTES } else { GROWTH_BYTES };
    let examples = examples();
    let is_example = |name: &str| examples.iter().any(|example| example.name == name);
    let mut cells = grid();
    cells.retain(|cell| !is_example(&cell.name));
    println!(
        "{:32}{:>10}{:>10}{:>10}{:>8}",
        "bytes per item", "Quoris", "Redis", "Valkey", "ratio"
    );
    let cases = examples.iter().chain(&cells).filter(|case| filter::selects(filter, &case.name));
    let measure = |case: &Case| compare(case, growth_bytes).with_context(|| case.name.clone());
    let rows = cases.map(measure).collect::<Result<Vec<_>>>()?;
    ensure!(!rows.is_empty(), "{filter} selects no case");

    let ratios: Vec<f64> = rows.iter().map(Row::ratio).collect();
    report!(
        "\nIn {} cases, with each type, up to 1,000 elements of up to 500 bytes, and TTLs, the ratio \
         to the smaller of Redis and Valkey has a median of **{:.2}×** and a maximum of **{:.2}×**. \
         Keys have 16 bytes. The last {WORST_COUNT} rows are the worst other cases.\n",
        rows.len(),
        median(ratios.clone()),
        ratios.into_iter().fold(0.0, f64::max),
    );
    report!("| bytes per key or element | Quoris | smaller peer | ratio |\n|---|---|---|---|");
    let (shown, mut others): (Vec<_>, Vec<_>) = rows.iter().partition(|row| is_example(&row.name));
    others.sort_by(|a, b| b.ratio().total_cmp(&a.ratio()));
    for row in shown.into_iter().chain(others.into_iter().take(WORST_COUNT)) {
        let Row { name, quoris, smaller_peer } = row;
        report!("| {name} | {quoris:.0} | {smaller_peer:.0} | **{:.2}×** |", row.ratio());
    }
    report!();
    Ok(())
}

fn compare(case: &Case, growth_bytes: u64) -> Result<Row> {
    let measure = |server: Server| bytes_per_item(&server, case, growth_bytes);
    let quoris = measure(servers::quoris(Durability::Memory))?;
    let redis = measure(servers::peer(Product::Redis8, Durability::Memory)?)?;
    let valkey = measure(servers::peer(Product::Valkey9, Durability::Memory)?)?;
    let row = Row { name: case.name.clone(), quoris, smaller_peer: redis.min(valkey) };
    println!("{:32}{quoris:10.1}{redis:10.1}{valkey:10.1}{:8.2}", row.name, row.ratio());
    Ok(row)
}

fn bytes_per_item(server: &Server, case: &Case, growth_bytes: u64) -> Result<f64> {
    let mut connection = Connection::open(server.address)?;
    let mut resident_bytes_with = |items| {
        match case.item {
            // Its reads also complete a rehash of the keys, during which a peer has two tables.
            Item::Key => case.data.create(&mut connection, items)?,
            Item::Element => case.data.extend(&mut connection, items)?,
        }
        // Otherwise, freed pages would count for as long as the allocator happens to keep them.
        connection.query(&["MEMORY", "PURGE"])?;
        server.resident_bytes()
    };
    let mut count = FIRST_COUNT;
    let mut before = resident_bytes_with(0..count)?;
    loop {
        let after = resident_bytes_with(count..2 * count)?;
        if after >= before + growth_bytes {
            return Ok((after - before) as f64 / count as f64);
        }
        (count, before) = (2 * count, after);
    }
}
