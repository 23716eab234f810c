//! Compares lock libraries on the same Redis servers. `benches/README.md` explains the method.
//!
//! `tables.rs` says what is measured. This process runs the proxies, and starts new client processes for each turn.

mod disk;
mod figures;
mod library;
mod measure;
mod monitor;
mod network;
mod page;
mod proxy;
mod tables;
mod timer;
mod work;

use std::time::Instant;

use crate::disk::Persistence;
use crate::network::{MAX_SERVERS, Network};
use crate::tables::Table;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: benches/peers/run [TABLE [TEXT] | --write TABLE], where TABLE is \
                     network, contention, loopback, busy or persistence";

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let named = |name| Table::ALL.into_iter().find(|table| table.name() == name).ok_or(USAGE);
    match arguments[..] {
        [] => write_page(),
        ["--work", order] => work::perform(&serde_json::from_str(order)?),
        ["--write", table] => page::write(table, &measure(&[named(table)?], "")?[0]),
        [table] => measure(&[named(table)?], "").map(drop),
        [table, only] => measure(&[named(table)?], only).map(drop),
        _ => Err(USAGE.into()),
    }
}

fn write_page() -> Result<()> {
    for (table, results) in Table::ALL.iter().zip(measure(&Table::ALL, "")?) {
        page::write(table.name(), &results)?;
    }
    page::write("conditions", &page::conditions())
}

/// Prints the rows whose first cells contain `only`, and returns the tables for the page.
#[tokio::main(flavor = "current_thread")]
async fn measure(tables: &[Table], only: &str) -> Result<Vec<String>> {
    let began = Instant::now();
    let mut network = Network::start(MAX_SERVERS, Persistence::Off)?;
    network::until_all_can_vote(std::slice::from_ref(&network)).await?;
    let namespace_is_old_at = tables::create_fenced_namespace(&mut network).await?;
    let mut results = Vec::new();
    for &table in tables {
        let mut cases = table.cases();
        cases.retain(|case| table.first_cells(*case).contains(only));
        if cases.is_empty() {
            return Err(format!("no row contains {only:?}").into());
        }
        println!("\n{}", table.header());
        if table == Table::Contention {
            tokio::time::sleep_until(namespace_is_old_at).await;
        }
        let mut own_networks = table.start_own_networks(&cases).await?.into_iter();
        let mut rows = Vec::new();
        for case in cases {
            let row = table.measure_row(case, own_networks.next().as_mut().unwrap_or(&mut network)).await?;
            println!("{}{}", row.line, row.remark);
            rows.push(row);
        }
        println!("\n{} s since the start", began.elapsed().as_secs());
        results.push(table.for_page(&rows));
    }
    Ok(results)
}
