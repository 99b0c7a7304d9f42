//! The grammar of a command's arguments, as `COMMAND DOCS` reports it.

use super::keys::KeyAccess;

/// The argument types of `COMMAND DOCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgKind {
    Key,
    /// Any bytes.
    String,
    /// A 64-bit integer.
    Integer,
    Double,
    UnixTime,
    Pattern,
    /// A keyword without a value.
    Token,
    /// Exactly one of the children.
    OneOf,
    /// All of the children, in order.
    Block,
}

#[derive(Clone, Copy, Debug)]
pub struct Arg {
    /// Its name in the documentation.
    pub name: &'static str,
    pub kind: ArgKind,
    /// The keyword that precedes it, or that it consists of.
    pub token: Option<&'static str>,
    /// May be left out.
    pub optional: bool,
    /// May be repeated.
    pub multiple: bool,
    /// The keyword is repeated with each value.
    pub repeats_token: bool,
    /// Children of a block or a choice.
    pub children: &'static [Arg],
    /// For a key: what the command does with it.
    pub access: KeyAccess,
}

const fn arg(name: &'static str, kind: ArgKind) -> Arg {
    Arg {
        name,
        kind,
        token: None,
        optional: false,
        multiple: false,
        repeats_token: false,
        children: &[],
        access: KeyAccess::DEFAULT,
    }
}

pub const fn key(name: &'static str) -> Arg {
    arg(name, ArgKind::Key)
}

pub const fn string(name: &'static str) -> Arg {
    arg(name, ArgKind::String)
}

pub const fn integer(name: &'static str) -> Arg {
    arg(name, ArgKind::Integer)
}

pub const fn double(name: &'static str) -> Arg {
    arg(name, ArgKind::Double)
}

pub const fn unix_time(name: &'static str) -> Arg {
    arg(name, ArgKind::UnixTime)
}

pub const fn pattern(name: &'static str) -> Arg {
    arg(name, ArgKind::Pattern)
}

/// A keyword without a value.
pub const fn token(name: &'static str, keyword: &'static str) -> Arg {
    arg(name, ArgKind::Token).after(keyword)
}

/// Exactly one of `children`.
pub const fn one_of(name: &'static str, children: &'static [Arg]) -> Arg {
    Arg { children, ..arg(name, ArgKind::OneOf) }
}

/// All of `children`, in order.
pub const fn block(name: &'static str, children: &'static [Arg]) -> Arg {
    Arg { children, ..arg(name, ArgKind::Block) }
}

impl Arg {
    /// May be left out.
    #[must_use]
    pub const fn optional(mut self) -> Arg {
        self.optional = true;
        self
    }

    /// May be repeated; at least one is required unless it is optional.
    #[must_use]
    pub const fn multiple(mut self) -> Arg {
        self.multiple = true;
        self
    }

    /// May be repeated, each time preceded by `keyword`.
    #[must_use]
    pub const fn multiple_after(self, keyword: &'static str) -> Arg {
        let mut argument = self.after(keyword).multiple();
        argument.repeats_token = true;
        argument
    }

    /// Is preceded by `keyword`.
    #[must_use]
    pub const fn after(mut self, keyword: &'static str) -> Arg {
        self.token = Some(keyword);
        self
    }

    /// States what the command does with this key.
    #[must_use]
    pub const fn access(mut self, access: KeyAccess) -> Arg {
        self.access = access;
        self
    }

    /// Returns the minimum number of request arguments that one occurrence takes.
    pub(super) const fn min_len(&self) -> i32 {
        let value_len = match self.kind {
            ArgKind::Token => return 1,
            ArgKind::Block => required_len(self.children),
            ArgKind::OneOf => {
                let mut shortest = i32::MAX;
                let mut i = 0;
                while i < self.children.len() {
                    let len = self.children[i].min_len();
                    if len < shortest {
                        shortest = len;
                    }
                    i += 1;
                }
                shortest
            }
            _ => 1,
        };
        if self.token.is_some() { value_len + 1 } else { value_len }
    }

    /// Returns whether the number of request arguments can vary.
    const fn varies(&self) -> bool {
        if self.optional || self.multiple {
            return true;
        }
        let mut i = 0;
        while i < self.children.len() {
            if self.children[i].varies() {
                return true;
            }
            if matches!(self.kind, ArgKind::OneOf)
                && self.children[i].min_len() != self.children[0].min_len()
            {
                return true;
            }
            i += 1;
        }
        false
    }
}

/// Returns the minimum number of request arguments that `args` take together.
pub(super) const fn required_len(args: &[Arg]) -> i32 {
    let [first, rest @ ..] = args else { return 0 };
    required_len(rest) + if first.optional { 0 } else { first.min_len() }
}

/// Computes the arity of a command whose name takes `name_len` arguments. Negative means a
/// minimum.
pub(super) const fn arity(args: &'static [Arg], name_len: i32) -> i32 {
    let count = name_len + required_len(args);
    if block("", args).varies() { -count } else { count }
}
