//! `cargo xtask mutate`: measures the share of generated bugs in `core` that the simulator catches,
//! and the lines that its seeds reach. See docs/internals/mutation.md.

mod copy;
mod sites;
mod trial;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::sites::{Kind, Site, Sites};
use self::trial::{KILLED, Record, Records};

const RESULTS: &str = "target/mutate/results.txt";
const UNREACHED: &str = "target/mutate/unreached.txt";

pub(crate) fn run(mut words: &[&str]) -> Result<()> {
    let (mut sample, mut draw, mut seeds, mut seconds) = (300, 0, 200, 12);
    let (mut paths, mut only_builds) = (Vec::new(), false);
    while let [word, rest @ ..] = words {
        words = rest;
        let option = match *word {
            "--sample" => &mut sample,
            "--draw" => &mut draw,
            "--seeds" => &mut seeds,
            "--seconds" => &mut seconds,
            "--build" => {
                only_builds = true;
                continue;
            }
            flag if flag.starts_with('-') => {
                bail!("unknown option `{flag}` for `mutate`; see `cargo xtask help`")
            }
            path => {
                let file = path.split(':').next().unwrap_or(path);
                ensure!(Path::new(file).exists(), "`{file}` does not exist; give a path in core");
                paths.push(path);
                continue;
            }
        };
        let value = rest.first().and_then(|value| value.parse().ok());
        *option = value.with_context(|| format!("{word} needs a whole number"))?;
        words = &rest[1..];
    }
    let sites = copy::build()?;
    if only_builds {
        return Ok(());
    }
    let mut mutants: Vec<_> = (sites.iter().filter(|(_, site)| site.kind != Kind::Block))
        .map(|(&number, site)| (number, site.to_string()))
        .collect();
    for path in &paths {
        let exists = mutants.iter().any(|(_, name)| name.starts_with(path));
        ensure!(exists, "no mutant starts with `{path}`; give a path such as core/src/log");
    }
    mutants.retain(|(_, name)| paths.is_empty() || paths.iter().any(|path| name.starts_with(path)));
    let population = mutants.len();
    mutants.sort_by_cached_key(|(_, name)| xxh3_64_with_seed(name.as_bytes(), draw));
    let mutants: Vec<_> = mutants.iter().map(|(number, _)| *number).take(sample as usize).collect();

    println!("Running {seeds} seeds without mutants");
    let baselines = trial::baselines(seeds)?;
    let reach = |site| baselines.iter().filter(|it| it.reaches(site)).count();
    let mut modules = Modules::new();
    fs::write(UNREACHED, count_lines(&sites, reach, &mut modules)?)?;
    println!("Trying {} of {population} mutants. {RESULTS} shows the progress.", mutants.len());
    let save = |records: &Records, modules: &mut Modules| {
        Ok(fs::write(RESULTS, count_mutants(&sites, reach, records, modules)?)?)
    };
    let progress = |records: &Records| save(records, &mut Modules::new());
    let records = trial::run(&mutants, &baselines, seconds as f64, progress)?;
    save(&records, &mut modules)?;
    print_table(&modules);
    let killed = records.values().filter(|it| it.catch.as_ref().is_some_and(|it| it.1 == KILLED));
    println!("{} of the caught mutants ran out of time, memory or stack.", killed.count());
    println!("Each mutant is listed in {RESULTS}, and the code that no seed ran in {UNREACHED}.");
    Ok(())
}

/// The columns of the table.
#[derive(Clone, Copy)]
enum Column {
    Caught,
    Survived,
    NeverReached,
    Lines,
    LinesReached,
}

type Modules = BTreeMap<String, [usize; 5]>;

fn count(modules: &mut Modules, site: &Site, column: Column) {
    let path = site.file.trim_start_matches("core/").trim_start_matches("src/");
    let module = path.split_once('/').map_or("other", |(module, _)| module);
    modules.entry(module.to_owned()).or_default()[column as usize] += 1;
}

/// Counts each line of a function with the innermost block that contains it. Returns the list of
/// the outermost blocks that never ran.
fn count_lines(
    sites: &Sites,
    reach: impl Fn(usize) -> usize,
    modules: &mut Modules,
) -> Result<String> {
    let (mut lines, mut list) = (BTreeMap::new(), String::new());
    for (&number, site) in sites.iter().filter(|(_, site)| site.kind == Kind::Block) {
        let seeds = reach(number);
        let outer = lines.get(&(&site.file, *site.lines.start()));
        if seeds == 0 && outer.is_none_or(|&(_, is_reached)| is_reached) {
            writeln!(list, "{site} ({} lines)", site.lines.clone().count())?;
        }
        // A block's first line has its condition, which belongs to the enclosing block.
        let own = site.lines.clone().skip(usize::from(site.lines.start() < site.lines.end()));
        lines.extend(own.map(|line| ((&site.file, line), (site, seeds > 0))));
    }
    for (site, is_reached) in lines.into_values() {
        count(modules, site, Column::Lines);
        if is_reached {
            count(modules, site, Column::LinesReached);
        }
    }
    Ok(list)
}

/// Returns one line for each mutant.
fn count_mutants(
    sites: &Sites,
    reach: impl Fn(usize) -> usize,
    records: &Records,
    modules: &mut Modules,
) -> Result<String> {
    let mut list = String::new();
    for (&number, Record { catch, survived, changed, .. }) in records {
        let survived = survived.len();
        let (column, result) = match (catch, reach(number)) {
            (Some((seed, id)), _) => (Column::Caught, format!("caught by {id} in seed {seed}")),
            (None, 0) => (Column::NeverReached, "never reached".into()),
            (None, seeds) => {
                (Column::Survived, format!("survived {survived} of {seeds}, changed {changed}"))
            }
        };
        count(modules, &sites[&number], column);
        writeln!(list, "{number} {} {result}", sites[&number])?;
    }
    Ok(list)
}

fn print_table(modules: &Modules) {
    let total = std::array::from_fn(|column| modules.values().map(|row| row[column]).sum());
    println!("module      caught  survived  never reached   lines  lines reached");
    let rows = modules.iter().map(|(module, row)| (module.as_str(), *row));
    for (module, [caught, survived, never, lines, reached]) in rows.chain([("total", total)]) {
        let share = reached * 100 / lines.max(1);
        println!("{module:<10}{caught:>8}{survived:>10}{never:>15}{lines:>8}{share:>14}%");
    }
}
