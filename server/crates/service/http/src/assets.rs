//! The console's files, built into the program.

use axum::Router;
use axum::http::header;
use axum::routing::get;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, media type and content.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("console/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("console/console.css")),
    ("/icon.svg", "image/svg+xml", include_str!("console/icon.svg")),
    ("/manual.css", "text/css; charset=utf-8", include_str!("console/manual.css")),
    ("/charts.js", SCRIPT, include_str!("console/charts.js")),
    ("/databases.js", SCRIPT, include_str!("console/databases.js")),
    ("/cursor.js", SCRIPT, include_str!("console/cursor.js")),
    ("/dom.js", SCRIPT, include_str!("console/dom.js")),
    ("/format.js", SCRIPT, include_str!("console/format.js")),
    ("/health.js", SCRIPT, include_str!("console/health.js")),
    ("/locks.js", SCRIPT, include_str!("console/locks.js")),
    ("/main.js", SCRIPT, include_str!("console/main.js")),
    ("/model.js", SCRIPT, include_str!("console/model.js")),
    ("/panels.js", SCRIPT, include_str!("console/panels.js")),
    ("/ring.js", SCRIPT, include_str!("console/ring.js")),
    ("/top.js", SCRIPT, include_str!("console/top.js")),
    ("/totals.js", SCRIPT, include_str!("console/totals.js")),
];

pub(super) fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, &(path, media_type, content)| {
        router.route(path, get(async move || ([(header::CONTENT_TYPE, media_type)], content)))
    })
}
