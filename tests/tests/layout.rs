//! No crate of the workspace has an import cycle between its top-level modules. In the server, those modules are layers.
//!
//! A name that the crate root re-exports counts as an import of the module that defines it. Test code is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use syn::visit::{self, Visit};
use syn::{Attribute, Item, ItemMod, ItemUse, UseTree};

/// For each top-level module, the modules that it imports and one file that does so.
type Graph = BTreeMap<String, BTreeMap<String, PathBuf>>;

/// Walks a crate and collects the top-level module of every path.
#[derive(Default)]
struct Walker {
    /// The current module, from the root.
    module: Vec<String>,
    /// Where the files of the current module's children are.
    directory: PathBuf,
    file: PathBuf,
    named: Graph,
    /// The module behind each name that the root imports.
    root_names: BTreeMap<String, String>,
}

impl Walker {
    fn read(&mut self, file: PathBuf) {
        let text = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let outer = std::mem::replace(&mut self.file, file);
        self.visit_file(&syn::parse_file(&text).unwrap());
        self.file = outer;
    }

    fn note(&mut self, path: &[String]) {
        let ups = path.iter().take_while(|name| *name == "super").count();
        let from_root = match (&*path[0], self.module.len().checked_sub(ups)) {
            ("crate", _) => path[1..].to_vec(),
            ("self", _) => [&self.module, &path[1..]].concat(),
            ("super", Some(kept)) => [&self.module[..kept], &path[ups..]].concat(),
            _ => return,
        };
        if let Some((from, to)) = self.module.first().zip(from_root.first()) {
            self.named.entry(from.clone()).or_default().insert(to.clone(), self.file.clone());
        }
    }

    fn note_use(&mut self, tree: &UseTree, mut path: Vec<String>) {
        let (name, alias) = match tree {
            UseTree::Path(next) => {
                path.push(next.ident.to_string());
                return self.note_use(&next.tree, path);
            }
            UseTree::Group(all) => {
                return all.items.iter().for_each(|tree| self.note_use(tree, path.clone()));
            }
            UseTree::Glob(_) => return self.note(&path),
            UseTree::Name(leaf) => (&leaf.ident, &leaf.ident),
            UseTree::Rename(leaf) => (&leaf.ident, &leaf.rename),
        };
        path.push(name.to_string());
        self.note(&path);
        if self.module.is_empty() {
            let module = path.iter().find(|name| *name != "crate" && *name != "self").unwrap();
            self.root_names.insert(alias.to_string(), module.clone());
        }
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    conditions.any(|list| list.path.is_ident("cfg") && list.tokens.to_string().contains("test"))
}

impl Visit<'_> for Walker {
    fn visit_item(&mut self, item: &Item) {
        let attributes = match item {
            Item::Fn(item) => &item.attrs[..],
            Item::Impl(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        if !is_for_tests(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_mod(&mut self, item: &ItemMod) {
        let name = item.ident.to_string();
        self.directory.push(&name);
        self.module.push(name);
        match item.content {
            Some(_) => visit::visit_item_mod(self, item),
            None if self.directory.join("mod.rs").exists() => self.read(self.directory.join("mod.rs")),
            None => self.read(self.directory.with_extension("rs")),
        }
        self.module.pop();
        self.directory.pop();
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        self.note_use(&item.tree, Vec::new());
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.note(&path.segments.iter().map(|segment| segment.ident.to_string()).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }
}

fn imports(root: &Path) -> Graph {
    let mut walker = Walker { directory: root.parent().unwrap().into(), ..Walker::default() };
    walker.read(root.into());
    let Walker { mut named, root_names, .. } = walker;
    for (from, names) in &mut named {
        let module_of = |(name, file)| (root_names.get(&name).cloned().unwrap_or(name), file);
        *names = std::mem::take(names).into_iter().map(module_of).filter(|(to, _)| to != from).collect();
    }
    named
}

fn reaches<'a>(graph: &'a Graph, from: &'a str, to: &str, seen: &mut BTreeSet<&'a str>) -> bool {
    let next = graph.get(from).into_iter().flat_map(BTreeMap::keys);
    from == to || seen.insert(from) && next.into_iter().any(|next| reaches(graph, next, to, seen))
}

/// The imports that are part of a cycle.
fn cycles(root: &Path) -> Vec<String> {
    let graph = imports(root);
    imports_where(&graph, |from, to| reaches(&graph, to, from, &mut BTreeSet::new()))
}

/// The imports that do not lead from one of the `layers` to a later one.
fn upward_imports(root: &Path, layers: &[&str]) -> Vec<String> {
    let depth_of = |module: &str| layers.iter().position(|layer| *layer == module);
    imports_where(&imports(root), |from, to| {
        depth_of(from).zip(depth_of(to)).is_none_or(|(from, to)| from > to)
    })
}

fn imports_where(graph: &Graph, is_wanted: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let edges = graph.iter().flat_map(|(from, all)| all.iter().map(move |(to, file)| (from, to, file)));
    edges
        .filter(|(from, to, _)| is_wanted(from, to))
        .map(|(from, to, file)| format!("{from} -> {to} ({})", file.file_name().unwrap().display()))
        .collect()
}

/// The folders of `server/crates`, from the lowest layer up.
const CRATE_LAYERS: [&str; 4] = ["data", "logic", "io", "service"];

fn crates_in(layer: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/crates").join(layer);
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect()
}

#[test]
fn no_crate_depends_on_a_higher_layer() {
    for (index, layer) in CRATE_LAYERS.iter().enumerate() {
        let higher: Vec<_> = CRATE_LAYERS[index + 1..].iter().flat_map(|layer| crates_in(layer)).collect();
        for folder in crates_in(layer) {
            let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
            let without_tests = manifest.split("[dev-dependencies]").next().unwrap();
            for other in &higher {
                let name = format!("carousel-{}", other.file_name().unwrap().display());
                let mut dependencies = without_tests.lines().filter_map(|line| line.split([' ', '.']).next());
                assert!(dependencies.all(|found| found != name), "{} depends on {name}", folder.display());
            }
        }
    }
}

/// Each of these crates is one part of the server, like a top-level module, so its files may import each other. Cargo forbids
/// cycles between the parts.
const ONE_PART: [&str; 5] = ["admin", "control", "peer", "raft", "settings"];

#[test]
#[ignore = "long: parses every source file"]
fn no_crate_has_an_import_cycle() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let core = CRATE_LAYERS.iter().flat_map(|layer| crates_in(layer));
    let others = ["protocol", "client", "cluster-admin"].map(|name| workspace.join(name));
    let mut found = Vec::new();
    for folder in core.filter(|path| !ONE_PART.iter().any(|part| path.ends_with(part))).chain(others) {
        let mut roots = ["src/lib.rs", "src/main.rs"].iter().map(|root| folder.join(root));
        let root = roots.find(|root| root.exists()).unwrap();
        let name = folder.file_name().unwrap().display();
        found.extend(cycles(&root).into_iter().map(|edge| format!("{name}: {edge}")));
    }
    assert!(found.is_empty(), "these imports form cycles:\n{}", found.join("\n"));
}

#[test]
fn a_cycle_is_found_through_reexports_and_nested_modules() {
    let cycles_with = |last: &str| {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("lib.rs");
        fs::write(&root, "mod a; mod b; mod c; pub use b::Thing;").unwrap();
        fs::write(folder.path().join("a.rs"), "use crate::{Thing, other};").unwrap();
        fs::write(folder.path().join("b.rs"), "mod inner { fn f() { super::super::c::g(); } }").unwrap();
        fs::write(folder.path().join("c.rs"), last).unwrap();
        cycles(&root)
    };
    assert_eq!(cycles_with("use super::a::*;"), ["a -> b (a.rs)", "b -> c (b.rs)", "c -> a (c.rs)"]);
    assert!(cycles_with("#[cfg(test)] mod tests { use crate::a; }").is_empty());
}

/// The modules of `server/src`, from the highest layer down.
const SERVER_LAYERS: [&str; 7] = ["boot", "connection", "relay", "execute", "plan", "worker", "platform"];

#[test]
fn the_imports_of_the_server_run_only_downward() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/src/lib.rs");
    assert_eq!(upward_imports(&root, &SERVER_LAYERS), [""; 0]);
}

#[test]
fn an_import_of_a_higher_layer_or_of_no_layer_is_found() {
    let found_with = |bottom: &str| {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("lib.rs");
        let modules = format!(
            "mod top {{}} mod middle {{ use crate::bottom::A; }} mod bottom {{ {bottom} }} mod other {{}}"
        );
        fs::write(&root, modules).unwrap();
        upward_imports(&root, &["top", "middle", "bottom"])
    };
    assert!(found_with("").is_empty());
    assert_eq!(found_with("mod inner { use crate::top::B; }"), ["bottom -> top (lib.rs)"]);
    assert_eq!(found_with("use super::other::C;"), ["bottom -> other (lib.rs)"]);
}
