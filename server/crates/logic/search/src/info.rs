//! The reply of `FT.INFO`.

use carousel_protocol::resp::{ReplyWriter, Version, double_text};

use crate::definition::{Attribute, Definition, FLAGS, Kind};
use crate::part::{Figures, Part};
use crate::text::Language;

/// A value of the reply.
enum Figure {
    Count(u64),
    Double(f64),
    Text(String),
    /// It is not measured, or describes a structure that these indexes do not have. Written as `nan`.
    Unknown,
    /// A group of such figures, which is left empty.
    UnknownGroup,
}

/// Writes the reply from the answers to [`crate::Task::Describe`]. Client libraries read it by position, so it has all of Redis' names, in
/// Redis' order. `uses` is the number of commands that have read the index.
pub fn write_info(definition: &Definition, parts: &[Part], uses: u64, out: &mut ReplyWriter<'_>) {
    let figures = figures(parts, uses);
    out.map(8 + figures.len() + usize::from(definition.has_own_stop_words));
    write_definition(definition, out);
    for (name, figure) in figures {
        write_figure(name, &figure, out);
    }
    if definition.has_own_stop_words {
        out.simple("stopwords_list");
        out.array(definition.stop_words.len());
        definition.stop_words.iter().for_each(|word| out.bulk(word));
    }
    write_figure("dialect_stats", &Figure::UnknownGroup, out);
    let failure = parts.iter().filter_map(|part| part.figures.failure.as_ref()).min();
    write_errors(sum(parts, |all| all.failures), failure, out);
    write_field_statistics(definition, out);
    write_figure("vectors_not_in_graph", &Figure::Count(sum(parts, |all| all.vectors_unlinked)), out);
}

/// `failure` is the key and the reason of one of the failures.
fn write_errors(count: u64, failure: Option<&(Vec<u8>, String)>, out: &mut ReplyWriter<'_>) {
    out.simple("Index Errors");
    out.map(3);
    write_figure("indexing failures", &Figure::Count(count), out);
    out.simple("last indexing error");
    out.bulk(failure.map_or("N/A", |(_, why)| why).as_bytes());
    out.simple("last indexing error key");
    out.bulk(failure.map_or(b"N/A", |(key, _)| key));
}

/// Shards count failures only for a whole index. Clients parse an integer for each attribute, so that is 0.
fn write_field_statistics(definition: &Definition, out: &mut ReplyWriter<'_>) {
    out.simple("field statistics");
    out.array(definition.attributes.len());
    for attribute in &definition.attributes {
        out.map(3);
        out.simple("identifier");
        out.bulk(attribute.identifier.as_bytes());
        out.simple("attribute");
        out.bulk(attribute.name.as_bytes());
        write_errors(0, None, out);
    }
}

fn sum(parts: &[Part], figure: fn(&Figures) -> u64) -> u64 {
    parts.iter().map(|part| figure(&part.figures)).sum()
}

fn figures(parts: &[Part], uses: u64) -> Vec<(&'static str, Figure)> {
    use Figure::{Count, Double, Unknown, UnknownGroup};
    let slots_left: f64 = parts.iter().map(|part| part.figures.slots_left).sum();
    let docs = parts.iter().map(|part| part.total).sum::<u64>();
    let keys_left = sum(parts, |all| all.keys_left);
    let share_of_keys = if keys_left == 0 { 1.0 } else { docs as f64 / (docs + keys_left) as f64 };
    let share_of_slots = 1.0 - slots_left / sum(parts, |all| all.slots).max(1) as f64;
    let megabytes = |figure| Double(sum(parts, figure) as f64 / f64::from(1 << 20));
    let mean =
        |total: u64, count: u64| if count == 0 { Unknown } else { Double(total as f64 / count as f64) };
    let records = sum(parts, |all| all.records);
    vec![
        ("num_docs", Count(docs)),
        // Ids are reused, and each shard has its own. Clients parse an integer here.
        ("max_doc_id", Count(docs)),
        ("num_terms", Count(sum(parts, |all| all.terms))),
        ("num_records", Count(records)),
        ("inverted_sz_mb", megabytes(|all| all.term_bytes)),
        ("vector_index_sz_mb", megabytes(|all| all.vector_bytes)),
        // Each term has one list.
        ("total_inverted_index_blocks", Count(sum(parts, |all| all.terms))),
        ("offset_vectors_sz_mb", Unknown),
        ("doc_table_size_mb", Unknown),
        ("sortable_values_size_mb", Unknown),
        ("key_table_size_mb", Unknown),
        ("tag_overhead_sz_mb", Unknown),
        ("text_overhead_sz_mb", Unknown),
        ("total_index_memory_sz_mb", megabytes(|all| all.bytes)),
        ("geoshapes_sz_mb", Double(0.0)),
        ("records_per_doc_avg", mean(records, docs)),
        ("bytes_per_record_avg", mean(sum(parts, |all| all.term_bytes), records)),
        ("offsets_per_term_avg", Unknown),
        ("offset_bits_per_record_avg", Unknown),
        ("hash_indexing_failures", Count(sum(parts, |all| all.failures))),
        ("total_indexing_time", Unknown),
        ("indexing", Count(u64::from(slots_left > 0.0 || keys_left > 0))),
        ("percent_indexed", Double(share_of_slots * share_of_keys)),
        ("number_of_uses", Count(uses)),
        ("cleaning", Count(0)),
        ("gc_stats", UnknownGroup),
        ("cursor_stats", UnknownGroup),
    ]
}

fn write_figure(name: &str, figure: &Figure, out: &mut ReplyWriter<'_>) {
    out.simple(name);
    match figure {
        Figure::Count(count) => out.integer(*count as i64),
        Figure::Double(value) => out.double(*value),
        Figure::Text(text) => out.bulk(text.as_bytes()),
        // Some RESP3 parsers refuse it as a double.
        Figure::Unknown => out.bulk(b"nan"),
        Figure::UnknownGroup => out.map(0),
    }
}

fn write_definition(definition: &Definition, out: &mut ReplyWriter<'_>) {
    out.simple("index_name");
    out.bulk(definition.name.as_bytes());
    out.simple("index_options");
    out.array(0);
    out.simple("index_definition");
    // Redis leaves out English, and Redis OM .NET takes an index that names it for a changed one.
    let names_language = definition.language.0 != Language::ENGLISH.0;
    out.map(3 + usize::from(definition.filter.is_some()) + usize::from(names_language));
    ["key_type", if definition.is_json { "JSON" } else { "HASH" }, "prefixes"]
        .iter()
        .for_each(|text| out.simple(text));
    out.array(definition.prefixes.len());
    definition.prefixes.iter().for_each(|prefix| out.bulk(prefix));
    if let Some(filter) = &definition.filter {
        out.simple("filter");
        out.bulk(&filter.text);
    }
    if names_language {
        out.simple("default_language");
        out.simple(definition.language.0);
    }
    out.simple("default_score");
    out.double(definition.score);
    out.simple("attributes");
    out.array(definition.attributes.len());
    definition.attributes.iter().for_each(|attribute| write_attribute(attribute, out));
}

fn write_attribute(attribute: &Attribute, out: &mut ReplyWriter<'_>) {
    use Figure::{Count, Text};
    let mut figures = vec![
        ("identifier", Text(attribute.identifier.clone())),
        ("attribute", Text(attribute.name.clone())),
        ("type", Text(attribute.kind.name().into())),
    ];
    match &attribute.kind {
        Kind::Text { weight } => figures.push(("WEIGHT", Text(double_text(*weight)))),
        Kind::Tag { separator } => {
            figures.push(("SEPARATOR", Text(separator.map(char::from).into_iter().collect())))
        }
        Kind::Numeric | Kind::Geo => {}
        Kind::Vector(options) => {
            figures.extend([
                ("algorithm", Text(if options.has_graph { "HNSW" } else { "FLAT" }.into())),
                ("data_type", Text(if options.is_double { "FLOAT64" } else { "FLOAT32" }.into())),
                ("dim", Count(options.dimensions as u64)),
                ("distance_metric", Text(options.metric.name().into())),
            ]);
            if options.has_graph {
                figures.extend([
                    ("M", Count(options.m as u64)),
                    ("ef_construction", Count(options.ef_construction as u64)),
                    ("ef_runtime", Count(options.ef_runtime as u64)),
                ]);
            }
        }
    }
    let flags: Vec<_> =
        FLAGS.iter().filter(|(flag, ..)| attribute.has(*flag)).map(|(_, name, _)| name).collect();
    match out.version {
        Version::Resp2 => out.array(2 * figures.len() + flags.len()),
        Version::Resp3 => out.map(figures.len() + 1),
    }
    for (name, figure) in figures {
        write_figure(name, &figure, out);
    }
    if out.version == Version::Resp3 {
        out.simple("flags");
        out.array(flags.len());
    }
    flags.iter().for_each(|name| out.simple(name));
}
