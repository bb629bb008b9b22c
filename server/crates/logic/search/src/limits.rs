//! The limits of indexes and queries. `docs/reference/search.md` lists them.

/// Attributes of an index, and columns of a result.
pub(crate) const ATTRIBUTES_MAX: usize = 1024;
/// Prefixes of an index.
pub const PREFIXES_MAX: usize = 128;
/// The `FILTER` of an index, which runs at each change of a key.
pub(crate) const KEY_FILTER_BYTES_MAX: usize = 4096;
/// The values of all attributes of one key.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// Components of a vector.
pub(crate) const DIMENSIONS_MAX: u64 = 32_768;
/// `EF_CONSTRUCTION` and `EF_RUNTIME`.
pub(crate) const EF_MAX: u64 = 4096;

/// The arguments of one command.
pub(crate) const ARGUMENTS_MAX: usize = 100_000;
/// The text of a query.
pub(crate) const QUERY_BYTES_MAX: usize = 256 << 10;
/// The parameters that a query uses, each as often as it is named.
pub(crate) const PARAMETER_BYTES_MAX: usize = 4 << 20;
/// Parentheses and negations within each other, in a query or an expression.
pub const NESTING_MAX: usize = 128;
/// The terms that the words and patterns of a query stand for, on one shard.
pub(crate) const EXPANSIONS_MAX: usize = 1 << 20;
/// The text of a fuzzy or wildcard term.
pub const PATTERN_BYTES_MAX: usize = 256;
/// The words that `SLOP` and `INORDER` apply to. A word counts once for each intersection around it.
pub(crate) const CLOSE_WORDS_MAX: usize = 4096;
/// The offset plus the count of `LIMIT`, and the k of `KNN`.
pub const RESULTS_MAX: u64 = 1_000_000;
/// The rows of a result, while it is computed.
pub const RESULT_BYTES_MAX: usize = 256 << 20;
/// The steps of an aggregation.
pub(crate) const STAGES_MAX: usize = 128;
/// The text of an expression.
pub(crate) const EXPRESSION_BYTES_MAX: usize = 64 << 10;
/// What one evaluation of an expression may read and make.
pub(crate) const EVALUATION_BYTES_MAX: usize = 16 << 20;

/// How long a query may run without `TIMEOUT`.
pub const TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// The longest `TIMEOUT`, and the longest that a cursor may be idle.
pub const TIMEOUT_MS_MAX: u64 = 300_000;
/// Open cursors of a node.
pub(crate) const CURSORS_MAX: usize = 1024;
/// Their rows.
pub(crate) const CURSOR_BYTES_MAX: usize = 2 * RESULT_BYTES_MAX;

/// The estimated length of a step of a query.
pub const QUERY_STEP_NS: u64 = 200_000;
/// The estimated length of a step of indexing.
pub const INDEXING_STEP_NS: u64 = 40_000;
/// The keys that a shard lists at once for `FT.DROPINDEX ... DD`.
pub(crate) const KEYS_LISTED_MAX: usize = 4096;
