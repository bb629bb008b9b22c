//! Certificates that expire soon, and ports that strangers can use.

use std::net::IpAddr;

use super::observe::Node;
use super::report::{Kind, Report};
use crate::human;

const DAY_S: u64 = 86_400;
/// As in the alert `CarouselCertificateExpiring`.
const EXPIRY_WARNING_S: u64 = 14 * DAY_S;

/// The field of `INFO`, its subject and the cure.
const CERTIFICATES: [(&str, &str, &str); 2] = [
    (
        "carousel_tls_cert_expires_in_seconds",
        "The node's TLS certificate",
        "Replace its files with a renewed certificate. With tls-auto-reload-interval 60, the node loads them within a minute.",
    ),
    (
        "carousel_tls_ca_expires_in_seconds",
        "A CA above the node's TLS certificate",
        "Make all nodes and clients trust a new CA certificate, and then replace the nodes' certificates.",
    ),
];

pub fn check(nodes: &[Node], report: &mut Report) {
    for node in nodes {
        check_certificates(node, report);
        check_password(node, report);
    }
    check_overridden_passwords(nodes, report);
}

fn check_overridden_passwords(nodes: &[Node], report: &mut Report) {
    let overridden = nodes.iter().filter(|node| node.number("carousel_requirepass_overridden") == Some(1));
    let addresses: Vec<_> = overridden.map(|node| &*node.address).collect();
    if !addresses.is_empty() {
        report.notes.push(format!(
            "The requirepass in the flags or file of {} is ignored, because the password has been changed since. Correct it there, \
             because a node that loses its data directory needs it. 'cluster-admin config set requirepass PASSWORD --rewrite' corrects files.",
            addresses.join(", ")
        ));
    }
}

fn check_certificates(node: &Node, report: &mut Report) {
    for (field, subject, cure) in CERTIFICATES {
        let message = match node.number(field) {
            Some(0) => format!("{subject} has expired, so new connections fail."),
            Some(left_s @ ..EXPIRY_WARNING_S) => {
                format!(
                    "{subject} expires within {}. New connections fail then.",
                    human::plural(left_s.div_ceil(DAY_S), "day")
                )
            }
            _ => continue,
        };
        report.problem(Kind::Certificate, [&*node.address], message, cure);
    }
}

fn check_password(node: &Node, report: &mut Report) {
    let needs_certificate = node.setting("port") == "0" && node.setting("tls-auth-clients") == "yes";
    if !node.is_open || node.setting("bind").split_whitespace().all(is_loopback) {
        return;
    }
    let effect = match node.setting("protected-mode") {
        "yes" => "Protected mode refuses all clients on other machines.",
        _ if needs_certificate => return,
        _ => "Anyone who can reach it is logged in as the user 'default'.",
    };
    report.problem(
        Kind::Password,
        [&*node.address],
        format!("The node listens beyond loopback without a password. {effect}"),
        "Set the same requirepass on all nodes, or create users and turn the user 'default' off.",
    );
}

/// A leading dash marks an optional address.
fn is_loopback(address: &str) -> bool {
    let address = address.trim_start_matches('-');
    address.eq_ignore_ascii_case("localhost")
        || address.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}
