//! The reply of `FT.INFO`.

use carousel_protocol::resp::{ReplyWriter, Version, double_text};

use crate::definition::{Attribute, Definition, FLAGS, Kind};
use crate::part::{Figures, Part};

/// Writes the reply from the answers to [`crate::Task::Describe`]. Client libraries read some of it by position.
pub fn write_info(definition: &Definition, parts: &[Part], out: &mut ReplyWriter<'_>) {
    let sum = |figure: fn(&Figures) -> u64| parts.iter().map(|part| figure(&part.figures)).sum::<u64>();
    let slots_left: f64 = parts.iter().map(|part| part.figures.slots_left).sum();
    let (docs, keys_left) = (parts.iter().map(|part| part.total).sum::<u64>(), sum(|all| all.keys_left));
    let share_of_keys = if keys_left == 0 { 1.0 } else { docs as f64 / (docs + keys_left) as f64 };
    let counts = [
        ("num_docs", docs),
        ("num_terms", sum(|all| all.terms)),
        ("num_records", sum(|all| all.records)),
        ("hash_indexing_failures", sum(|all| all.failures)),
        ("indexing", u64::from(slots_left > 0.0 || keys_left > 0)),
        ("vectors_not_in_graph", sum(|all| all.vectors_unlinked)),
    ];
    let megabytes = |figure| sum(figure) as f64 / f64::from(1 << 20);
    let doubles = [
        ("percent_indexed", (1.0 - slots_left / sum(|all| all.slots).max(1) as f64) * share_of_keys),
        ("inverted_sz_mb", megabytes(|all| all.term_bytes)),
        ("vector_index_sz_mb", megabytes(|all| all.vector_bytes)),
        ("total_index_memory_sz_mb", megabytes(|all| all.bytes)),
    ];
    out.map(5 + counts.len() + doubles.len() + usize::from(definition.has_own_stop_words));
    write_definition(definition, out);
    for (name, count) in counts {
        out.simple(name);
        out.integer(count as i64);
    }
    for (name, value) in doubles {
        out.simple(name);
        out.double(value);
    }
    let failure = parts.iter().filter_map(|part| part.figures.failure.as_ref()).min();
    out.simple("Index Errors");
    out.map(3);
    out.simple("indexing failures");
    out.integer(sum(|all| all.failures) as i64);
    out.simple("last indexing error");
    out.bulk(failure.map_or("N/A", |(_, why)| why).as_bytes());
    out.simple("last indexing error key");
    out.bulk(failure.map_or(b"N/A", |(key, _)| key));
}

fn write_definition(definition: &Definition, out: &mut ReplyWriter<'_>) {
    out.simple("index_name");
    out.bulk(definition.name.as_bytes());
    out.simple("index_options");
    out.array(0);
    out.simple("index_definition");
    out.map(4);
    ["key_type", if definition.is_json { "JSON" } else { "HASH" }, "prefixes"]
        .iter()
        .for_each(|text| out.simple(text));
    out.array(definition.prefixes.len());
    definition.prefixes.iter().for_each(|prefix| out.bulk(prefix));
    ["default_language", definition.language.0, "default_score"].iter().for_each(|text| out.simple(text));
    out.double(definition.score);
    out.simple("attributes");
    out.array(definition.attributes.len());
    definition.attributes.iter().for_each(|attribute| write_attribute(attribute, out));
    if definition.has_own_stop_words {
        out.simple("stopwords_list");
        out.array(definition.stop_words.len());
        definition.stop_words.iter().for_each(|word| out.bulk(word));
    }
}

fn write_attribute(attribute: &Attribute, out: &mut ReplyWriter<'_>) {
    let mut texts = vec![
        ("identifier", attribute.identifier.clone()),
        ("attribute", attribute.name.clone()),
        ("type", attribute.kind.name().into()),
    ];
    let mut counts = Vec::new();
    match &attribute.kind {
        Kind::Text { weight } => texts.push(("WEIGHT", double_text(*weight))),
        Kind::Tag { separator } => texts.push(("SEPARATOR", separator.map(char::from).into_iter().collect())),
        Kind::Numeric => {}
        Kind::Vector(options) => {
            texts.extend([
                ("algorithm", if options.has_graph { "HNSW" } else { "FLAT" }.into()),
                ("data_type", if options.is_double { "FLOAT64" } else { "FLOAT32" }.into()),
                ("distance_metric", options.metric.name().into()),
            ]);
            let of_graph = [
                ("M", options.m),
                ("ef_construction", options.ef_construction),
                ("ef_runtime", options.ef_runtime),
            ];
            counts.extend(
                [("dim", options.dimensions)]
                    .into_iter()
                    .chain(of_graph.into_iter().filter(|_| options.has_graph)),
            );
        }
    }
    let flags: Vec<_> =
        FLAGS.iter().filter(|(flag, ..)| attribute.has(*flag)).map(|(_, name, _)| name).collect();
    match out.version {
        Version::Resp2 => out.array(2 * (texts.len() + counts.len()) + flags.len()),
        Version::Resp3 => out.map(texts.len() + counts.len() + 1),
    }
    for (name, text) in texts {
        out.simple(name);
        out.bulk(text.as_bytes());
    }
    for (name, count) in counts {
        out.simple(name);
        out.integer(count as i64);
    }
    if out.version == Version::Resp3 {
        out.simple("flags");
        out.array(flags.len());
    }
    flags.iter().for_each(|name| out.simple(name));
}
