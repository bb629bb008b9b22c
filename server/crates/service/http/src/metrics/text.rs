//! Writes Prometheus' text format, version 0.0.4.

use std::fmt::{Display, Write};

use carousel_node::metrics::Times;

/// The text of one scrape.
pub(super) struct Exposition(pub(super) String);

/// The samples of one metric. A metric without samples is valid.
pub(super) struct Family<'a> {
    text: &'a mut String,
    name: &'static str,
}

type Labels<'a> = [(&'static str, &'a str)];

impl Exposition {
    pub(super) fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.gauges(name, help).sample(&[], value);
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.counters(name, help).sample(&[], value);
    }

    /// A gauge that is 1 or 0.
    pub(super) fn flag(&mut self, name: &'static str, help: &str, value: bool) {
        self.gauge(name, help, u8::from(value));
    }

    pub(super) fn gauges(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, help, "gauge")
    }

    pub(super) fn counters(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, help, "counter")
    }

    pub(super) fn histograms(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, help, "histogram")
    }

    fn family(&mut self, name: &'static str, help: &str, kind: &str) -> Family<'_> {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { text: &mut self.0, name }
    }
}

impl Family<'_> {
    pub(super) fn sample(&mut self, labels: &Labels<'_>, value: impl Display) {
        self.line("", labels.iter().copied(), value);
    }

    /// One histogram. Each bound is given in nanoseconds and as its label; `sum` is in the unit of the labels.
    pub(super) fn histogram(&mut self, labels: &Labels<'_>, times: &Times, bounds: &[(u64, &str)], sum: f64) {
        let mut buckets = times.buckets().peekable();
        let mut count = 0;
        for &(bound_ns, label) in bounds.iter().chain(&[(u64::MAX, "+Inf")]) {
            while let Some((_, more)) = buckets.next_if(|(end_ns, _)| *end_ns <= bound_ns) {
                count += more;
            }
            self.line("_bucket", labels.iter().copied().chain([("le", label)]), count);
        }
        self.line("_sum", labels.iter().copied(), sum);
        self.line("_count", labels.iter().copied(), count);
    }

    fn line<'l>(
        &mut self,
        suffix: &str,
        labels: impl Iterator<Item = (&'l str, &'l str)>,
        value: impl Display,
    ) {
        self.text.extend([self.name, suffix]);
        let mut is_first = true;
        for (name, value) in labels {
            self.text.extend([if is_first { "{" } else { "," }, name, "=\""]);
            is_first = false;
            // Clients choose some values, such as the first word of a script's error.
            for character in value.chars() {
                match character {
                    '\\' | '"' => self.text.extend(['\\', character]),
                    '\n' => self.text.push_str("\\n"),
                    _ => self.text.push(character),
                }
            }
            self.text.push('"');
        }
        let _ = writeln!(self.text, "{} {value}", if is_first { "" } else { "}" });
    }
}
