//! Fuzzes the codec of log entries. The encoding is canonical, so whatever decodes must encode to
//! the same bytes, apart from [one command](is_canonical) and [an empty key](has_empty_key).

use dtask_core::spec::codec::{put_profile, read_profile};
use dtask_core::state::command::Command;
use dtask_core::state::command::codec::{put_command, read_command};
use dtask_core::state::command::entry::{EntryBuilder, EntryRef};

use crate::meter;

/// The memory allowed per input byte: a 6-byte command decodes to about 200 bytes.
const FACTOR: usize = 64;

/// Reads the bytes as an entry, as one command and as one profile.
pub(crate) fn run(data: &[u8]) {
    meter::bounded(data.len(), FACTOR, || {
        entry(data);
        if let Ok(command) = read_command(data) {
            let mut again = Vec::new();
            put_command(&mut again, &command);
            assert!(again == data || !is_canonical(&command), "{command:?}");
            assert_eq!(read_command(&again), Ok(command));
        }
        if let Ok(profile) = read_profile(data) {
            let mut again = Vec::new();
            put_profile(&mut again, &profile);
            assert!(again == data || has_empty_key(data), "{profile:?}");
            assert_eq!(read_profile(&again), Ok(profile));
        }
    });
}

/// A limit command also decodes with repeated, reordered or unchanged limits. No release writes
/// those, but released feature levels accept them and cannot change.
fn is_canonical(command: &Command<'_>) -> bool {
    !matches!(command, Command::Limit { .. })
}

/// A profile also decodes with the marker of a key and then an empty key, which is encoded as no
/// key. No release writes that either.
fn has_empty_key(profile: &[u8]) -> bool {
    const MARKER_AND_EMPTY_KEY: &[u8] = b"\x01\x00=\x00\x00";
    profile.windows(MARKER_AND_EMPTY_KEY.len()).any(|it| it == MARKER_AND_EMPTY_KEY)
}

fn entry(data: &[u8]) {
    let Ok(entry) = EntryRef::parse(data) else { return };
    let mut again = EntryBuilder::new(entry.level(), entry.at());
    let mut whole = !entry.profile_bytes().iter().any(|profile| has_empty_key(profile));
    for number in 0..entry.profile_bytes().len() {
        match entry.profile(number as u16) {
            // A duplicate profile would be encoded only once.
            Ok(profile) => whole &= usize::from(again.intern(&profile)) == number,
            Err(_) => whole = false,
        }
    }
    let mut len = 0;
    for command in entry.commands() {
        len += 1;
        match command {
            Ok(command) => {
                whole &= is_canonical(&command);
                again.push(&command);
            }
            Err(_) => whole = false,
        }
    }
    assert_eq!(len, entry.len());
    if whole {
        assert_eq!(again.bytes(), data.len());
        assert_eq!(again.finish(), data);
    }
}
