//! `dtask man`: manual pages, generated from the same command tree as `--help`.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::failure::{Failure, code};

/// Writes a page for `dtask` and one for each of its subcommands.
pub(crate) fn write(directory: &Path) -> Result<(), Failure> {
    let mut root = super::with_headings(crate::command()).disable_help_subcommand(true);
    root.build();
    fs::create_dir_all(directory).and_then(|()| write_tree(&root, directory)).map_err(|error| {
        let directory = directory.display();
        Failure::new(code::REFUSED, format!("cannot write manual pages to {directory}: {error}"))
    })
}

fn write_tree(command: &Command, directory: &Path) -> io::Result<()> {
    let source = concat!("DTask ", env!("CARGO_PKG_VERSION"));
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let man = Man::new(command.clone());
    // Each empty field would shift the later fields of the title line.
    let man = man.title(name.to_uppercase()).date("\"\"").source(source).manual("DTask manual");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    synopsis(command).to_writer(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    closing_sections(command).to_writer(&mut page)?;
    fs::write(directory.join(man.get_filename()), page)?;
    let mut visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible.try_for_each(|command| write_tree(command, directory))
}

/// The usage lines of `--help`. The synopsis of clap_mangen omits the values of options.
fn synopsis(command: &Command) -> Roff {
    let usage = command.clone().render_usage().to_string();
    let mut roff = Roff::new();
    roff.control("SH", ["SYNOPSIS"]);
    for line in usage.trim_start_matches("Usage:").lines() {
        roff.text([bold(line.trim())]).control("br", []);
    }
    roff
}

/// The examples, which must keep their line breaks, and the pointer to the global options.
fn closing_sections(command: &Command) -> Roff {
    let mut roff = Roff::new();
    if let Some(text) = command.get_after_help().map(ToString::to_string) {
        roff.control("SH", ["EXAMPLES"]).control("nf", []);
        for line in text.lines().filter(|line| *line != "Examples:") {
            roff.text([roman(line.strip_prefix("  ").unwrap_or(line))]);
        }
        roff.control("fi", []);
    }
    if command.get_name() != "dtask" {
        roff.control("SH", ["SEE ALSO"]);
        roff.text([bold("dtask"), roman("(1) describes the global options.")]);
    }
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_commands_have_pages_with_their_options_and_examples() {
        let directory = tempfile::tempdir().expect("a directory");
        write(&directory.path().join("man1")).expect("the pages are written");
        let page = |name: &str| fs::read_to_string(directory.path().join("man1").join(name));
        assert!(page("dtask.1").expect("the main page").contains(r"dtask\-token(1)"));
        let create = page("dtask-token-create.1").expect("a nested command's page");
        assert!(create.contains(r"\-\-role") && create.contains(".SH EXAMPLES"), "{create}");
        assert!(create.contains("dtask token create [OPTIONS]"), "{create}");
        assert!(page("dtask-help.1").is_err());
    }
}
