//! Vector fields.
//!
//! Each field has one [store](Vectors) beside the segments, with a [code](codes) for each vector and,
//! for `HNSW`, a [graph]. Both only narrow the candidates of a search. Its distances come from the
//! exact vectors, which mostly stay in their documents.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/vectors/>.

mod codes;
mod distance;
mod graph;
mod pages;
mod store;

use quoris_resp::format_double;

pub(crate) use self::distance::{Element, Metric};
pub(crate) use self::store::{Target, VectorOutcome, VectorTask, Vectors};
use crate::arguments::{Arguments, name_of};
use crate::error::{Result, invalid};

/// Local to a field. Unlike the number of its document, it survives merges.
pub(crate) type VectorId = u32;

const DIMENSIONS_MAX: usize = 32_768;
/// The bound on each integer parameter of a graph.
const GRAPH_PARAMETER_MAX: usize = 1 << 16;

const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::Bfloat16),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];
const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

const COMPRESSIONS: &[&str] = &[
    "NO_COMPRESSION",
    "LVQ4",
    "LVQ8",
    "LVQ4x4",
    "LVQ4x8",
    "LeanVec4x8",
    "LeanVec8x8",
    "GlobalSQ8",
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct VectorSchema {
    pub element: Element,
    pub dimensions: usize,
    pub metric: Metric,
    /// Absent for `FLAT`.
    pub graph: Option<GraphParameters>,
    /// Present for `SVS-VAMANA`, which uses the same graph as `HNSW`.
    pub vamana: Option<Vamana>,
}

/// The options of `SVS-VAMANA` that are reported, and have no effect.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Vamana {
    compression: Option<&'static str>,
    reduce: Option<usize>,
    training_threshold: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct GraphParameters {
    pub m: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
    pub epsilon: f64,
}

impl VectorSchema {
    /// Parses the arguments that follow `VECTOR`.
    pub fn parse(arguments: &mut Arguments<'_>) -> Result<Self> {
        let defaults =
            GraphParameters { m: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 };
        let (mut graph, mut vamana) = match arguments.keyword().as_deref() {
            Some("FLAT") => (None, None),
            Some("HNSW") => (Some(defaults), None),
            Some("SVS-VAMANA") => (Some(defaults), Some(Vamana::default())),
            _ => {
                return Err(invalid!(
                    "Bad arguments for vector similarity algorithm: Unknown argument"
                ));
            }
        };
        let mut list = Arguments::new(arguments.list("vector similarity number of parameters")?);
        let (mut element, mut dimensions, mut metric) = (None, None, None);
        while let Some(name) = list.keyword() {
            let option = &format!("vector similarity index `{name}`");
            let out_of_bounds =
                || invalid!("Bad arguments for {option}: Value is outside acceptable bounds");
            let mut positive = |max| match list.integer(option)? {
                value if (1..=max).contains(&value) => Ok(value),
                _ => Err(out_of_bounds()),
            };
            match (name.as_str(), &mut graph, &mut vamana) {
                ("DIM", ..) => dimensions = Some(positive(DIMENSIONS_MAX)?),
                ("TYPE", ..) => element = Some(list.choice(option, ELEMENTS)?),
                ("DISTANCE_METRIC", ..) => metric = Some(list.choice(option, METRICS)?),
                ("INITIAL_CAP" | "BLOCK_SIZE", ..) => _ = list.integer(option)?,
                ("M", Some(graph), None) => graph.m = positive(GRAPH_PARAMETER_MAX)?,
                // A vertex of the lowest layer has twice `M` edges.
                ("GRAPH_MAX_DEGREE", Some(graph), Some(_)) => {
                    graph.m = positive(GRAPH_PARAMETER_MAX)?.div_ceil(2)
                }
                ("EF_CONSTRUCTION", Some(graph), None)
                | ("CONSTRUCTION_WINDOW_SIZE", Some(graph), Some(_)) => {
                    graph.ef_construction = positive(GRAPH_PARAMETER_MAX)?
                }
                ("EF_RUNTIME", Some(graph), None)
                | ("SEARCH_WINDOW_SIZE", Some(graph), Some(_)) => {
                    graph.ef_runtime = positive(GRAPH_PARAMETER_MAX)?
                }
                ("REDUCE" | "REDUCED_DIM", _, Some(vamana)) => {
                    vamana.reduce = Some(positive(DIMENSIONS_MAX)?)
                }
                ("TRAINING_THRESHOLD", _, Some(vamana)) => {
                    vamana.training_threshold = Some(positive(u32::MAX as usize)?)
                }
                ("COMPRESSION", _, Some(vamana)) => {
                    let names: Vec<_> = COMPRESSIONS.iter().map(|name| (*name, *name)).collect();
                    vamana.compression =
                        Some(list.choice(option, &names)?).filter(|name| *name != COMPRESSIONS[0]);
                }
                ("EPSILON", Some(graph), _) => {
                    graph.epsilon = Some(list.number(option)?)
                        .filter(|it| *it > 0.0)
                        .ok_or_else(out_of_bounds)?;
                }
                _ => return Err(invalid!("Bad arguments for {option}: Unknown argument")),
            }
        }
        let missing = |name| {
            invalid!(
                "Missing mandatory parameter: cannot create a vector index without specifying {name} argument"
            )
        };
        Ok(VectorSchema {
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
            graph,
            vamana,
        })
    }

    pub fn append_arguments(&self, out: &mut Vec<Vec<u8>>) {
        let mut pairs = vec![
            ("TYPE", self.element_name().to_owned()),
            ("DIM", self.dimensions.to_string()),
            ("DISTANCE_METRIC", self.metric_name().to_owned()),
        ];
        pairs.extend(self.graph_parameters().map(|(name, value)| (name, value.to_string())));
        pairs.extend(self.compression().map(|name| ("COMPRESSION", name.to_owned())));
        pairs.extend(self.graph.map(|graph| ("EPSILON", format_double(graph.epsilon))));
        out.extend([self.algorithm_name().into(), (2 * pairs.len()).to_string().into()]);
        out.extend(pairs.into_iter().flat_map(|(name, value)| [name.into(), value.into()]));
    }

    /// The integer options of the algorithm.
    pub fn graph_parameters(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let parameters = match (self.graph, self.vamana) {
            (None, _) => Vec::new(),
            (Some(it), None) => {
                vec![
                    ("M", Some(it.m)),
                    ("EF_CONSTRUCTION", Some(it.ef_construction)),
                    ("EF_RUNTIME", Some(it.ef_runtime)),
                ]
            }
            (Some(it), Some(vamana)) => vec![
                ("GRAPH_MAX_DEGREE", Some(2 * it.m)),
                ("CONSTRUCTION_WINDOW_SIZE", Some(it.ef_construction)),
                ("SEARCH_WINDOW_SIZE", Some(it.ef_runtime)),
                ("REDUCE", vamana.reduce),
                ("TRAINING_THRESHOLD", vamana.training_threshold),
            ],
        };
        parameters.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    pub fn compression(&self) -> Option<&'static str> {
        self.vamana?.compression
    }

    pub fn algorithm_name(&self) -> &'static str {
        match (self.graph, self.vamana) {
            (None, _) => "FLAT",
            (_, None) => "HNSW",
            _ => "SVS-VAMANA",
        }
    }

    pub fn element_name(&self) -> &'static str {
        name_of(ELEMENTS, self.element)
    }

    pub fn metric_name(&self) -> &'static str {
        name_of(METRICS, self.metric)
    }

    fn components(&self, vector: &[u8]) -> Vec<f64> {
        if self.element == Element::Float64 {
            return vector.as_chunks().0.iter().copied().map(f64::from_le_bytes).collect();
        }
        let mut components = vec![0.0; self.dimensions];
        self.element.widen(vector, &mut components, f64::from);
        components
    }

    pub fn vector_bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }
}
