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
use crate::error::{Error, Result, invalid};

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

#[derive(Clone, Copy, Debug)]
pub(crate) struct VectorSchema {
    pub element: Element,
    pub dimensions: usize,
    pub metric: Metric,
    /// Present for `HNSW`.
    pub graph: Option<GraphParameters>,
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
        let mut graph = match arguments.keyword().as_deref() {
            Some("FLAT") => None,
            Some("HNSW") => {
                Some(GraphParameters { m: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 })
            }
            Some("SVS-VAMANA") => return Err(Error::unsupported("SVS-VAMANA")),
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
            match (name.as_str(), &mut graph) {
                ("DIM", _) => dimensions = Some(positive(DIMENSIONS_MAX)?),
                ("TYPE", _) => element = Some(list.choice(option, ELEMENTS)?),
                ("DISTANCE_METRIC", _) => metric = Some(list.choice(option, METRICS)?),
                ("INITIAL_CAP" | "BLOCK_SIZE", _) => _ = list.integer(option)?,
                ("M", Some(graph)) => graph.m = positive(GRAPH_PARAMETER_MAX)?,
                ("EF_CONSTRUCTION", Some(graph)) => {
                    graph.ef_construction = positive(GRAPH_PARAMETER_MAX)?
                }
                ("EF_RUNTIME", Some(graph)) => graph.ef_runtime = positive(GRAPH_PARAMETER_MAX)?,
                ("EPSILON", Some(graph)) => {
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
        })
    }

    pub fn append_arguments(&self, out: &mut Vec<Vec<u8>>) {
        let mut pairs = vec![
            ("TYPE", self.element_name().to_owned()),
            ("DIM", self.dimensions.to_string()),
            ("DISTANCE_METRIC", self.metric_name().to_owned()),
        ];
        if let Some(graph) = self.graph {
            pairs.extend([
                ("M", graph.m.to_string()),
                ("EF_CONSTRUCTION", graph.ef_construction.to_string()),
                ("EF_RUNTIME", graph.ef_runtime.to_string()),
                ("EPSILON", format_double(graph.epsilon)),
            ]);
        }
        out.extend([self.algorithm_name().into(), (2 * pairs.len()).to_string().into()]);
        out.extend(pairs.into_iter().flat_map(|(name, value)| [name.into(), value.into()]));
    }

    pub fn algorithm_name(&self) -> &'static str {
        if self.graph.is_some() { "HNSW" } else { "FLAT" }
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
