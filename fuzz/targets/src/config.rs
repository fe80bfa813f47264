//! Fuzzes `dtask.toml`. A file must parse, or be refused with a line number and a remedy. A parsed
//! file supplies defaults to the command line, which must then parse or name the invalid option.

use std::path::Path;

use dtask_cli::config::{File, known_keys, settings, with_file_defaults};

/// Treats the input as the text of a configuration file.
pub(crate) fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let path = Path::new("dtask.toml");
    let known = known_keys(&dtask_cli::command());
    let file = match File::parse(path, text, &known) {
        Ok(file) => file,
        Err(error) => {
            assert!(!error.detail.is_empty());
            assert!((1..=text.lines().count() + 1).contains(&error.line), "{error}");
            assert!(!error.to_string().contains('\n'), "one line: {error}");
            return;
        }
    };
    for (place, value) in &file.values {
        assert!(known.contains(place));
        assert!((1..=text.lines().count()).contains(&value.line));
    }
    let mut command = with_file_defaults(dtask_cli::command(), &file);
    match command.try_get_matches_from_mut(["dtask", "config", "print"]) {
        Ok(matches) => {
            let settings = settings(&command, &file, &matches);
            for (section, key) in file.values.keys() {
                let shown = settings.iter().find(|s| (&s.section, &s.key) == (section, key));
                // A section's settings are shown only when all of them can be read.
                if let Some(shown) = shown {
                    assert!(
                        shown.source.contains("dtask.toml:") || !shown.source.contains("default")
                    );
                }
            }
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
    for section in ["serve", "work"] {
        let words = ["dtask", section];
        if let Err(error) =
            with_file_defaults(dtask_cli::command(), &file).try_get_matches_from(words)
        {
            assert!(!error.to_string().is_empty());
        }
    }
}
