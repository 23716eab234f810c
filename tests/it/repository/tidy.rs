//! Checks of the text of this repository: the protocol is pure, each layer uses only the layers below it, no files import each
//! other, each guarantee has a test, and no link is broken.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A layer, its files under `src/`, and the modules of this crate that it may use.
const LAYERS: [(&str, &[&str], &[&str]); 6] = [
    ("protocol", &["protocol"], &["protocol"]),
    ("system", &["system"], &["system", "protocol"]),
    ("configuration", &["config"], &["config", "protocol", "system"]),
    ("node", &["node"], &["node", "config", "error", "protocol", "monitoring", "system"]),
    ("errors", &["error.rs", "error"], &["protocol"]),
    ("client", &["client"], &["client", "error", "node", "protocol", "monitoring", "system"]),
];

/// Words that the protocol must not contain: async code, I/O, randomness, logging, and collections with a random order.
const IMPURE: [&str; 17] = [
    "tokio",
    "futures",
    "redis::",
    "rustix",
    "rand",
    "uuid",
    "tracing",
    "Instant::now",
    "SystemTime",
    "HashMap",
    "HashSet",
    "RandomState",
    "async ",
    ".await",
    "f32",
    "f64",
    "Mutex",
];

#[test]
fn protocol_is_pure() {
    let mut seen = 0;
    for file in files(&["protocol"]) {
        for (number, line) in code(&file) {
            seen += 1;
            for word in IMPURE {
                assert!(
                    !line.contains(word),
                    "{}:{number}: {word:?} in the pure protocol: {line}",
                    file.display()
                );
            }
        }
    }
    assert!(seen > 500, "only {seen} lines of protocol were found");
}

#[test]
fn layers_use_only_lower_layers() {
    for (layer, paths, allowed) in LAYERS {
        for file in files(paths) {
            for (number, line) in code(&file) {
                for module in used_modules(&line) {
                    let fine = allowed.contains(&module);
                    assert!(fine, "{}:{number}: the {layer} uses {module:?}: {line}", file.display());
                }
            }
        }
    }
}

/// Otherwise, nobody could read one of these files without the others. If this test fails, a small definition is usually in the
/// wrong file.
#[test]
fn no_files_import_each_other() {
    let library =
        import_graph("src", &files(&["api", "client", "config", "node", "protocol", "system", "testing"]));
    assert!(library["client::claim"].contains("client::context"), "imports are not found: {library:?}");
    assert_no_cycle(library);

    let command = import_graph("src/bin/redlock", &files(&["bin/redlock"]));
    assert!(command["main"].contains("dispatch"), "imports are not found: {command:?}");
    assert_no_cycle(command);
}

/// Each module, and those that it imports.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

/// `source` is the folder of the crate.
fn import_graph(source: &str, paths: &[PathBuf]) -> ImportGraph {
    let texts = paths.iter().map(|path| (module(source, path), code(path)));
    let texts: BTreeMap<String, String> = texts
        .map(|(module, lines)| (module, lines.into_iter().map(|(_, line)| line + "\n").collect()))
        .collect();
    let mut graph = ImportGraph::new();
    for (module, text) in &texts {
        let imported = imports(module, text).into_iter().filter_map(|path| {
            // The longest part of the path that is a file. The rest names an item.
            let ends = path.match_indices("::").map(|(end, _)| end).chain([path.len()]);
            let files = ends.filter_map(|end| texts.get_key_value(&path[..end]));
            // In a program, all other paths name items of `main.rs`.
            let (file, _) = files.last().or(texts.get_key_value("main"))?;
            (file != module).then(|| file.clone())
        });
        graph.insert(module.clone(), imported.collect());
    }
    graph
}

fn assert_no_cycle(mut left: ImportGraph) {
    while let Some(done) =
        left.iter().find(|(_, imported)| imported.iter().all(|file| !left.contains_key(file)))
    {
        let done = done.0.clone();
        left.remove(&done);
    }
    assert!(left.is_empty(), "these files import each other, or one that does: {left:#?}");
}

/// The path of a module, such as `client::context`.
fn module(source: &str, file: &Path) -> String {
    let path = file.strip_prefix(root().join(source)).expect("a file of the crate").with_extension("");
    let parts: Vec<_> =
        path.iter().filter(|part| *part != "mod").map(|part| part.to_string_lossy()).collect();
    parts.join("::")
}

/// The paths that a module uses, without `crate::`. What it only exports for others (`pub use`) is ignored.
fn imports(module: &str, text: &str) -> Vec<String> {
    let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
    let is_export = |statement: &str| {
        let last = statement.trim_start().lines().last().unwrap_or_default();
        statement.trim_start().starts_with("pub") && statement.contains(" use ")
            || last.starts_with("pub use")
    };
    let mut found = Vec::new();
    for statement in text.split(';').filter(|statement| !is_export(statement)) {
        for (root, base) in [("crate::", ""), ("super::", parent), ("self::", module)] {
            for (place, _) in statement.match_indices(root) {
                let path = &statement[place + root.len()..];
                let end = path.find(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
                let (path, rest) = path.split_at(end.unwrap_or(path.len()));
                let items =
                    rest.strip_prefix('{').and_then(|items| items.split('}').next()).unwrap_or_default();
                for item in items.split(',') {
                    found.push(format!("{base}::{path}{}", item.trim()).trim_start_matches("::").to_owned());
                }
            }
        }
    }
    found
}

/// `cargo test --doc` compiles the Rust code of each page that `src/` includes. Readers copy what the page displays, so the code must not have
/// lines that only rustdoc hides.
#[test]
fn code_in_the_guides_is_compiled_as_displayed() {
    let sources = ["src/lib.rs", "src/testing/mod.rs"].map(read).concat();
    let guides = std::fs::read_dir(root().join("docs")).expect("a folder");
    let guides = guides.map(|guide| format!("docs/{}", guide.expect("an entry").file_name().display()));
    let mut blocks = 0;
    for page in guides.chain(["README.md".to_owned()]).filter(|page| page.ends_with(".md")) {
        let text = read(&page);
        let mut lines = text.lines().map(str::trim_start);
        while let Some(kind) = lines.find_map(|line| line.strip_prefix("```rust")) {
            blocks += 1;
            assert!(["", ",no_run", ",test_harness"].contains(&kind), "{page}: rust{kind} is not compiled");
            // The blocks of the tutorial are parts of one program, which `manual/mod.rs` runs.
            let is_compiled = page == "docs/tutorial.md" || sources.contains(&format!("{page}\")"));
            assert!(is_compiled, "{page} is not included in src/lib.rs");
            let code = lines.by_ref().take_while(|line| !line.starts_with("```"));
            let hidden = code.filter(|line| *line == "#" || line.starts_with("# ") || line.starts_with("##"));
            assert_eq!(hidden.collect::<Vec<_>>(), [""; 0], "{page}: rustdoc does not display these lines");
        }
    }
    assert!(blocks > 10, "only {blocks} blocks of code were found");
}

/// Each guarantee is a list item with a bold name in docs/guarantees.md. The tests that show it have a line `/// Guarantee: NAME`.
#[test]
fn each_guarantee_has_a_test() {
    let page = read("docs/guarantees.md");
    let names = page.lines().filter_map(|line| Some(line.strip_prefix("* **")?.split_once(".**")?.0));
    let names: BTreeSet<&str> = names.collect();
    let mut untested = names.clone();
    for path in repository_files().iter().filter(|path| path.extension().is_some_and(|ending| ending == "rs"))
    {
        let text = read(path);
        for name in text.lines().filter_map(|line| line.trim().strip_prefix("/// Guarantee: ")) {
            assert!(names.contains(name), "{}: {name:?} is not in docs/guarantees.md", path.display());
            untested.remove(name);
        }
    }
    assert!(untested.is_empty(), "no test has a line `/// Guarantee: NAME` with these names: {untested:?}");
}

/// Checks the links of all Markdown pages, and the pages that other files name, such as `docs/servers.md`.
#[test]
fn links_lead_to_existing_files_and_headings() {
    let (mut links, mut broken) = (0, Vec::new());
    for path in repository_files() {
        // Some files are not text.
        let Ok(text) = std::fs::read_to_string(root().join(&path)) else { continue };
        let is_page = path.extension().is_some_and(|ending| ending == "md");
        let rests: Vec<_> = match is_page {
            true => text.split("](").skip(1).collect(),
            false => ["docs/", "deploy/runbook"]
                .iter()
                .flat_map(|begin| text.match_indices(begin))
                .map(|(at, _)| &text[at..])
                .collect(),
        };
        let folder = if is_page { path.parent().expect("a folder") } else { Path::new("") };
        for rest in rests {
            let end = rest.find(|letter: char| !letter.is_alphanumeric() && !"-_./#".contains(letter));
            let (link, after) = rest.split_at(end.unwrap_or(rest.len()));
            let link = link.trim_end_matches('.');
            if after.starts_with(':') || !is_page && !link.contains(".md") {
                continue; // to a website, or to another kind of file
            }
            links += 1;
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { folder.join(file) };
            if !root().join(&target).exists() || !heading.is_empty() && !has_heading(&target, heading) {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(links > 50, "only {links} links were found");
    assert!(broken.is_empty(), "these links lead nowhere: {broken:#?}");
}

/// Returns whether a page has a heading, or an anchor `<a id="..">`, with this name in links.
fn has_heading(page: &Path, name: &str) -> bool {
    let text = read(page);
    let is_kept = |letter: &char| letter.is_alphanumeric() || " -_".contains(*letter);
    let headings =
        text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let mut names = headings
        .map(|heading| heading.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-"));
    names.any(|heading| heading == name) || text.contains(&format!("<a id=\"{name}\">"))
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Reads a file of this repository.
pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The paths of all files, relative to the repository.
pub(crate) fn repository_files() -> Vec<PathBuf> {
    let (mut found, mut open) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(path) = open.pop() {
        if root().join(&path).is_dir() {
            let entries = std::fs::read_dir(root().join(&path)).expect("a folder");
            let names = entries.map(|entry| entry.expect("an entry").file_name());
            let names = names.filter(|name| name != "target" && !name.to_string_lossy().starts_with('.'));
            open.extend(names.map(|name| path.join(name)));
        } else {
            found.push(path);
        }
    }
    found
}

/// The first path segments after `crate::`.
fn used_modules(line: &str) -> Vec<&str> {
    let behind = line.match_indices("crate::").map(|(place, word)| &line[place + word.len()..]);
    behind
        .filter_map(|rest| rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next())
        .collect()
}

fn is_test(file: &Path) -> bool {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    name.ends_with("_tests")
}

fn files(paths: &[&str]) -> Vec<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    let mut open: Vec<PathBuf> = paths.iter().map(|path| source.join(path)).collect();
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(
                std::fs::read_dir(&path).expect("a folder").map(|entry| entry.expect("an entry").path()),
            );
        } else if path.extension().is_some_and(|ending| ending == "rs") && !is_test(&path) {
            assert!(path.is_file(), "{} does not exist: update LAYERS", path.display());
            found.push(path);
        }
    }
    found
}

fn code(file: &Path) -> Vec<(usize, String)> {
    code_of(&read(file))
}

/// The lines of code with their numbers: without comments, and without what has the attribute `#[cfg(test)]`.
fn code_of(text: &str) -> Vec<(usize, String)> {
    let mut code = Vec::new();
    // After rustfmt, an item ends at the indentation of its attribute.
    let mut test_indentation = None;
    for (index, line) in text.lines().enumerate() {
        let line = line.split("//").next().unwrap_or_default().trim_end();
        let indentation = line.len() - line.trim_start().len();
        match test_indentation {
            Some(depth) if indentation <= depth && line.ends_with([';', ',', '}']) => test_indentation = None,
            None if line.trim_start() == "#[cfg(test)]" => test_indentation = Some(indentation),
            None if !line.is_empty() => code.push((index + 1, line.to_owned())),
            _ => {}
        }
    }
    code
}

#[test]
fn code_after_an_item_for_tests_is_checked() {
    let text = "#[cfg(test)]\nuse a;\nuse b;\n#[cfg(test)]\nmod tests {\n    use c;\n}\nuse d; // e";
    assert_eq!(code_of(text), [(3, "use b;".to_owned()), (8, "use d;".to_owned())]);
}
