//! `/manual/`: the manual of this version, so that the console's links work without a network.

use std::path::{Component, Path, PathBuf};

use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Router, extract};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::plain;

/// `manual` is a link to `docs/`, which `cargo package` follows.
#[derive(rust_embed::Embed)]
#[folder = "manual"]
struct Docs;

pub(super) fn router() -> Router {
    Router::new()
        .route("/manual/", get(async || Redirect::to("SUMMARY.md")))
        .route("/manual/{*path}", get(serve))
}

async fn serve(extract::Path(path): extract::Path<String>) -> Response {
    let Some(file) = Docs::get(&path) else {
        return plain(StatusCode::NOT_FOUND, "The manual has no such page. Try /manual/.");
    };
    let media_type = match path.rsplit('.').next() {
        Some("md") => return Html(page(&path, &String::from_utf8_lossy(&file.data))).into_response(),
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    ([(header::CONTENT_TYPE, media_type)], file.data).into_response()
}

fn page(path: &str, markdown: &str) -> String {
    let root = "../".repeat(path.split('/').count());
    let mut html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>Carousel's manual</title>\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <link rel=\"icon\" href=\"{root}icon.svg\"><link rel=\"stylesheet\" href=\"{root}manual.css\">\
         <nav><a href=\"{root}\">Console</a> <a href=\"{root}manual/SUMMARY.md\">Contents</a></nav><main>"
    );
    let mut events: Vec<_> = Parser::new_ext(markdown, Options::ENABLE_TABLES).collect();
    add_anchors(&mut events);
    remove_links_to_the_repository(path, &mut events);
    pulldown_cmark::html::push_html(&mut html, events.into_iter());
    html + "</main></html>"
}

/// Gives each heading the id that it has in the book.
fn add_anchors(events: &mut [Event<'_>]) {
    let mut rest = events;
    while let [event, following @ ..] = rest {
        if let Event::Start(Tag::Heading { id, .. }) = event {
            *id = Some(anchor(following).into());
        }
        rest = following;
    }
}

fn anchor(heading: &[Event<'_>]) -> String {
    let mut title = String::new();
    for event in heading.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_)))) {
        if let Event::Text(text) | Event::Code(text) = event {
            title.push_str(text);
        }
    }
    title.retain(|character| character.is_alphanumeric() || " -_".contains(character));
    title.to_lowercase().replace(' ', "-")
}

/// Their text stays.
fn remove_links_to_the_repository(path: &str, events: &mut Vec<Event<'_>>) {
    let mut is_kept = true;
    events.retain(|event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => {
            is_kept = leads_somewhere(path, dest_url);
            is_kept
        }
        Event::End(TagEnd::Link) => is_kept,
        _ => true,
    });
}

fn leads_somewhere(page: &str, link: &str) -> bool {
    let file = link.split('#').next().unwrap_or_default();
    if file.is_empty() || link.contains("://") {
        return true;
    }
    let mut target = PathBuf::from(page);
    target.pop();
    for component in Path::new(file).components() {
        match component {
            Component::ParentDir if !target.pop() => return false,
            Component::Normal(name) => target.push(name),
            _ => {}
        }
    }
    Docs::iter().any(|known| Path::new(&*known) == target)
}

#[cfg(test)]
mod tests {
    use carousel_protocol::advice::pages;

    use super::*;

    #[test]
    fn every_link_of_a_finding_resolves() {
        for link in pages::ALL {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let file = Docs::get(path).unwrap_or_else(|| panic!("{link} has no page"));
            let html = page(path, &String::from_utf8_lossy(&file.data));
            assert!(
                anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\"")),
                "{link} has no heading"
            );
        }
    }

    #[test]
    fn a_link_that_leaves_the_manual_becomes_text() {
        let html = page("operate/a.md", "## N, `W`\n[in](../SUMMARY.md#start) [out](../../README.md)");
        assert!(html.contains(r#"<h2 id="n-w">"#), "{html}");
        assert!(html.contains(r#"<a href="../SUMMARY.md#start">in</a> out</p>"#), "{html}");
    }
}
