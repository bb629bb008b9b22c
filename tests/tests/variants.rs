//! Postcard names an enum's variant by its position. So the variants that are stored or sent keep the positions of the last release.
//!
//! `tests/fixtures/variants.txt` has a line for each such enum of that release: its file, its name, and its variants in their order.

use std::fs;
use std::path::Path;

use syn::Item;

/// The names of an enum's variants, in their order.
fn variants_in(source: &str, name: &str) -> Option<Vec<String>> {
    syn::parse_file(source).unwrap().items.into_iter().find_map(|item| match item {
        Item::Enum(item) if item.ident == name => {
            Some(item.variants.iter().map(|variant| variant.ident.to_string()).collect())
        }
        _ => None,
    })
}

/// The first of the `released` variants that has left its position, and is not retired there.
fn first_moved<'a>(released: &[&'a str], present: &[String]) -> Option<&'a str> {
    let has_moved = |position: &usize| {
        present
            .get(*position)
            .is_none_or(|name| name != released[*position] && *name != format!("Retired{position}"))
    };
    (0..released.len()).find(has_moved).map(|position| released[position])
}

#[test]
fn stored_and_sent_variants_keep_their_positions() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    for line in include_str!("../fixtures/variants.txt").lines() {
        let [file, name, ref released @ ..] = Vec::from_iter(line.split(' '))[..] else { panic!("{line}") };
        let source =
            fs::read_to_string(workspace.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
        let present = variants_in(&source, name).unwrap_or_else(|| panic!("{file} has no enum {name}"));
        assert_eq!(first_moved(released, &present), None, "in {name} of {file}");
    }
}

#[test]
fn a_variant_may_be_retired_or_appended_but_not_deleted() {
    let moved = |body: &str| {
        first_moved(&["A", "B", "C"], &variants_in(&format!("enum E {{ {body} }}"), "E").unwrap())
    };
    assert_eq!(moved("A, Retired1(Retired), C, D"), None);
    assert_eq!(moved("A, C"), Some("B"));
    assert_eq!(moved("A, B"), Some("C"));
    assert_eq!(moved("Retired1(Retired), B, C"), Some("A"));
}
