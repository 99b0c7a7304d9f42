//! `FT.SEARCH`: its options, and the ranking of matches on a shard.
//!
//! Results are ordered by `SORTBY` or else by score, then by the distance of `KNN`, and then by key.
//!
//! Source: <https://redis.io/docs/latest/commands/ft.search/>.

mod excerpts;
mod rank;
mod rows;

use quoris_resp::excerpt;

use self::excerpts::Styles;
pub(crate) use self::rows::Rows;
use crate::arguments::Arguments;
use crate::definition::{Definition, FieldKind, Flag, KeyType};
use crate::error::{Result, invalid};
use crate::query::Node;
use crate::request::PARSED_BYTES_PER_BYTE;
use crate::select::{Options, Selection};
use crate::value::{Source, check_name};

/// The bound on the end of a page, as with Redis's default `MAXSEARCHRESULTS`.
const RESULTS_MAX: usize = 1_000_000;
const RETURNED_MAX: usize = 1024;
const FILTERS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct Search {
    pub selection: Selection,
    offset: usize,
    limit: usize,
    sort: Option<Sort>,
    /// `None` for `NOCONTENT`.
    content: Option<Content>,
    shown: Shown,
    styles: Styles,
}

/// What a reply has between the key and the content of each result.
#[derive(Debug, Default)]
struct Shown {
    score: Option<ShownScore>,
    payload: bool,
    sort_key: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShownScore {
    Plain,
    Explained,
}

#[derive(Debug)]
struct Sort {
    by: SortBy,
    is_descending: bool,
}

#[derive(Debug)]
enum SortBy {
    /// The position of a vector clause.
    Distance(usize),
    Number {
        field: usize,
        is_sortable: bool,
    },
    Text {
        source: Source,
        ignores_case: bool,
    },
}

#[derive(Debug, Default)]
struct Content {
    attributes: Vec<(Vec<u8>, Attribute)>,
    /// Whether all fields of a hash follow.
    has_all_fields: bool,
}

#[derive(Debug)]
enum Attribute {
    Distance(usize),
    Stored(Source),
}

impl Search {
    pub fn parse(
        definition: &Definition,
        query: &[u8],
        mut arguments: Arguments<'_>,
    ) -> Result<Self> {
        let (mut options, mut shown, mut styles) =
            (Options::new(), Shown::default(), Styles::default());
        let (mut offset, mut limit, mut has_content, mut explains) = (0, 10, true, false);
        let (mut sort, mut returned, mut filters) = (None, None, Vec::new());
        while let Some(option) = arguments.keyword() {
            match option.as_str() {
                "NOCONTENT" => has_content = false,
                "WITHSCORES" => shown.score = Some(ShownScore::Plain),
                "EXPLAINSCORE" => explains = true,
                "WITHPAYLOADS" => shown.payload = true,
                "WITHSORTKEYS" => shown.sort_key = true,
                "HIGHLIGHT" | "SUMMARIZE" => styles.parse(definition, &option, &mut arguments)?,
                "LIMIT" => (offset, limit) = parse_limit(&mut arguments)?,
                "RETURN" => returned = Some(arguments.list("RETURN")?),
                "SORTBY" if sort.is_some() => {
                    return Err(invalid!("Multiple SORTBY steps are not allowed"));
                }
                "SORTBY" => {
                    let name = arguments.value("SORTBY")?;
                    let is_descending = !arguments.accept("ASC") && arguments.accept("DESC");
                    sort = Some((name.strip_prefix(b"@").unwrap_or(name), is_descending));
                }
                "FILTER" | "GEOFILTER" if filters.len() == FILTERS_MAX => {
                    return Err(invalid!("A search must not have more than {FILTERS_MAX} filters"));
                }
                "FILTER" | "GEOFILTER" => {
                    filters.push(parse_filter(definition, &option, &mut arguments)?)
                }
                _ => options.parse_option(&option, &mut arguments)?,
            }
        }
        if explains && shown.score.replace(ShownScore::Explained).is_none() {
            return Err(invalid!("EXPLAINSCORE must be accompanied with WITHSCORES"));
        }
        let is_scored = limit > 0 && (shown.score.is_some() || sort.is_none());
        let mut selection = options.finish(definition, query, is_scored)?;
        filters.into_iter().for_each(|filter| selection.query.add_filter(filter));
        selection.is_highlighted = has_content && !styles.is_empty();
        if selection.is_highlighted
            && definition.key_type == KeyType::Json
            && (returned.is_none() || selection.dialect > 2)
        {
            return Err(invalid!(
                "On a JSON index, HIGHLIGHT and SUMMARIZE need RETURN with text fields, and DIALECT 1 or 2"
            ));
        }
        let content = match returned {
            _ if !has_content => None,
            Some([]) => None,
            Some(list) => Some(Content::listed(definition, &selection, Arguments::new(list))?),
            None => Some(Content::whole(definition, &selection, sort.map(|(name, _)| name))?),
        };
        let sort = match sort {
            Some((name, is_descending)) => {
                Some(Sort { by: SortBy::resolve(definition, &selection, name)?, is_descending })
            }
            None => None,
        };
        Ok(Search { selection, offset, limit, sort, content, shown, styles })
    }

    pub fn memory_bytes(&self) -> usize {
        let attributes = self.content.iter().flat_map(|content| &content.attributes);
        let path_bytes = attributes.map(|(_, attribute)| match attribute {
            Attribute::Stored(source) if source.path.is_some() => source.identifier.len(),
            _ => 0,
        });
        self.selection.query.memory_bytes + PARSED_BYTES_PER_BYTE * path_bytes.sum::<usize>()
    }
}

fn parse_limit(arguments: &mut Arguments<'_>) -> Result<(usize, usize)> {
    let (offset, limit) = (arguments.integer("LIMIT")?, arguments.integer("LIMIT")?);
    if limit > RESULTS_MAX {
        return Err(invalid!("LIMIT exceeds maximum of {RESULTS_MAX}"));
    }
    if offset > RESULTS_MAX {
        return Err(invalid!("OFFSET exceeds maximum of {RESULTS_MAX}"));
    }
    Ok((if limit == 0 { 0 } else { offset }, limit))
}

fn parse_filter(
    definition: &Definition,
    option: &str,
    arguments: &mut Arguments<'_>,
) -> Result<Node> {
    let name = arguments.value(option)?;
    let field =
        definition.field(name).ok_or_else(|| invalid!("Unknown field `{}`", excerpt(name)))?;
    let mut next = || arguments.value(option);
    match (option, &definition.fields[field].kind) {
        ("FILTER", FieldKind::Numeric) => Node::numeric(field, next()?, next()?),
        ("GEOFILTER", FieldKind::Geo) => Node::geo(field, [next()?, next()?, next()?, next()?]),
        (_, kind) => Err(invalid!(
            "{option} does not apply to the {} field `{}`",
            kind.name(),
            excerpt(name)
        )),
    }
}

impl SortBy {
    fn resolve(definition: &Definition, selection: &Selection, name: &[u8]) -> Result<Self> {
        if let Some(vector) = selection.distance_named(name) {
            return Ok(SortBy::Distance(vector));
        }
        let position = definition.field(name);
        let position = position
            .ok_or_else(|| invalid!("Property `{}` not loaded nor in schema", excerpt(name)))?;
        let field = &definition.fields[position];
        Ok(match field.kind {
            FieldKind::Numeric => {
                SortBy::Number { field: position, is_sortable: field.has(Flag::Sortable) }
            }
            _ => SortBy::Text {
                source: field.source.clone(),
                ignores_case: field.has(Flag::Sortable) && !field.has(Flag::Unnormalized),
            },
        })
    }
}

impl Content {
    /// Parses the list of `RETURN`.
    fn listed(
        definition: &Definition,
        selection: &Selection,
        mut list: Arguments<'_>,
    ) -> Result<Self> {
        let (mut content, mut count) = (Content::default(), 0);
        while let Some(name) = list.next() {
            let alias = if list.accept("AS") {
                list.next().ok_or_else(|| {
                    invalid!("RETURN path AS name - must be accompanied with NAME")
                })?
            } else {
                name
            };
            count += 1;
            if count > RETURNED_MAX {
                return Err(invalid!("RETURN is limited to {RETURNED_MAX} attributes"));
            }
            check_name(alias)?;
            content.add(definition, selection, name, alias)?;
        }
        Ok(content)
    }

    /// The content without `RETURN`: the distances, the sorted attribute and the document.
    fn whole(
        definition: &Definition,
        selection: &Selection,
        sorted: Option<&[u8]>,
    ) -> Result<Self> {
        let is_hash = definition.key_type == KeyType::Hash;
        let mut content = Content { attributes: Vec::new(), has_all_fields: is_hash };
        let distances = selection.query.vectors.iter().filter_map(|clause| clause.alias.as_deref());
        for name in distances.chain(sorted).chain((!is_hash).then_some(&b"$"[..])) {
            content.add(definition, selection, name, name)?;
        }
        Ok(content)
    }

    fn add(
        &mut self,
        definition: &Definition,
        selection: &Selection,
        name: &[u8],
        alias: &[u8],
    ) -> Result {
        let attribute = match selection.distance_named(name) {
            Some(vector) => Some(Attribute::Distance(vector)),
            None => definition.source(name)?.map(Attribute::Stored),
        };
        if !self.has(alias) {
            self.attributes.extend(attribute.map(|attribute| (alias.to_vec(), attribute)));
        }
        Ok(())
    }

    fn has(&self, alias: &[u8]) -> bool {
        self.attributes.iter().any(|(name, _)| name == alias)
    }
}
