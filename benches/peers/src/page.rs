//! Formats results, and writes them into `benches/README.md`.

use std::error::Error;
use std::process::Command;

const PAGE: &str = "../README.md";
const END: &str = "<!-- End of the results. -->";

/// Replaces what is between the comment with this name and the next [`END`].
pub fn write(name: &str, results: &str) -> Result<(), Box<dyn Error>> {
    let page = std::fs::read_to_string(PAGE)?;
    let begin = format!("<!-- Written by benches/peers/run: {name}. -->");
    let (before, rest) = page.split_once(&begin).ok_or("no place for the results")?;
    let (_, after) = rest.split_once(END).ok_or("no end of the results")?;
    Ok(std::fs::write(PAGE, format!("{before}{begin}\n\n{results}\n\n{END}{after}"))?)
}

/// Says when, where and with which version the results were measured.
pub fn conditions() -> String {
    format!(
        "Measured on {} with redlock-quorum {}, {}, {}, and {} on the same machine.",
        output_of("date", &["+%Y-%m-%d"]),
        library_version(),
        processor(),
        output_of("rustc", &["--version"]).split(" (").next().unwrap_or_default(),
        output_of("redis-server", &["--version"]).split(" sha").next().unwrap_or_default(),
    )
}

fn library_version() -> &'static str {
    let mut manifest = include_str!("../../../Cargo.toml").lines();
    manifest.find_map(|line| line.strip_prefix("version = ")).expect("a version").trim_matches('"')
}

fn processor() -> String {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let name = info.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or("unknown processor");
    let count = std::thread::available_parallelism().map_or(0, usize::from);
    format!("{count} cores ({})", name.trim_start_matches([' ', '\t', ':']))
}

fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().expect("the program is installed");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Formats a value with about three digits, such as `1.23`, `12.3` or `123 k`.
pub fn short(value: f64) -> String {
    let (value, unit) = match value {
        1e6.. => (value / 1e6, " M"),
        1e4.. => (value / 1e3, " k"),
        _ => (value, ""),
    };
    let digits = match value {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{value:.digits$}{unit}")
}
