//! Prepares the pages in `docs` for the rustdoc, which cannot follow a link to a file. Generates no code.
//!
//! Nothing in `docs` may fail an ordinary build. So an unreadable file is skipped: if it is a page, the rustdoc
//! reports it as missing.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    // Some build systems copy only Rust files.
    let Ok(entries) = fs::read_dir("docs") else { return Ok(()) };
    println!("cargo::rerun-if-changed=docs");

    let output = PathBuf::from(env::var_os("OUT_DIR").expect("set by Cargo"));
    fs::create_dir_all(output.join("docs"))?;
    for entry in entries.flatten() {
        let path = entry.path();
        let is_page = path.is_file() && path.extension().is_some_and(|extension| extension == "md");
        if is_page && let Ok(page) = fs::read_to_string(&path) {
            fs::write(output.join(&path), rewrite_links(&page))?;
        }
    }
    Ok(())
}

fn rewrite_links(mut page: &str) -> String {
    let mut rewritten = String::new();
    while let Some((head, tail)) = page.split_once("](")
        && let Some((before, label)) = head.rsplit_once('[')
        && let Some((target, after)) = tail.split_once(')')
    {
        rewritten += before;
        rewritten += &match item(label, target).or_else(|| rustdoc_target(target)) {
            Some(target) => format!("[{label}]({target})"),
            None => format!("{label} (`{}` in the repository)", target.trim_start_matches("../")),
        };
        page = after;
    }
    rewritten + page
}

/// A page links an item of the API to its source file, with the item's name as the label.
fn item(label: &str, target: &str) -> Option<String> {
    let name = label.strip_prefix('`')?.strip_suffix('`')?;
    let file = target.strip_prefix("../src/")?;
    let module = if file.starts_with("testing/") { "crate::testing" } else { "crate" };
    Some(format!("{module}::{name}"))
}

/// Returns `None` for a file that is not part of the rustdoc.
fn rustdoc_target(target: &str) -> Option<String> {
    if target.starts_with('#') || target.contains("://") {
        return Some(target.to_owned());
    }
    if target.starts_with("../") {
        return None;
    }
    if target.ends_with(".svg") {
        return Some(data_url(&fs::read(Path::new("docs").join(target)).ok()?));
    }
    Some(match target.split_once(".md")? {
        ("testing", anchor) => format!("crate::testing{anchor}"),
        (page, anchor) => format!("crate::guide::{}{anchor}", page.replace('-', "_")),
    })
}

fn data_url(svg: &[u8]) -> String {
    let mut url = String::from("data:image/svg+xml,");
    for byte in svg {
        write!(url, "%{byte:02X}").expect("a string accepts all writes");
    }
    url
}
