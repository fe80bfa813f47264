//! Fuzzes a node's restart from a real data directory that was then damaged: bytes changed, or
//! files truncated, renamed or removed. The node must report an error, or start with a consistent
//! state and keep running.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary as _, Result, Unstructured};
use dtask_core::api::Request;
use dtask_core::id::Ticket;
use dtask_core::log::DataFile;
use dtask_core::node::Input;
use dtask_core::spec::TaskDraft;
use dtask_sim::world::disk::Disk;

use crate::disk::{repair_header, repair_records};
use crate::host::{FuzzHost, clock};

/// Runs a node for a while, damages its disk and restarts it.
pub(crate) fn run(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let mut host = FuzzHost::new(1, 1);
    let mut time = 0;
    host.start().expect("an empty disk");
    let rounds = u.int_in_range(0..=60_u64).unwrap_or(0);
    for round in 0..rounds {
        run_round(&mut host, &mut time, round);
    }
    host.crash(None);
    if damage(&mut host.disk, &mut u).is_err() {
        // The input has ended. The damage done so far stays.
    }
    if let Err(reason) = host.start() {
        assert!(!reason.is_empty());
        return;
    }
    for round in 0..12 {
        if host.driver.is_none() {
            return;
        }
        run_round(&mut host, &mut time, 1_000 + round);
    }
    if let Some(node) = host.node() {
        node.state().check_consistency().expect("the recovered state is consistent");
    }
}

/// The disk of a node after `rounds` rounds of work.
pub(crate) fn disk_after(rounds: u64) -> Disk {
    let mut host = FuzzHost::new(1, 1);
    let mut time = 0;
    host.start().expect("an empty disk");
    for round in 0..rounds {
        run_round(&mut host, &mut time, round);
    }
    host.disk
}

fn run_round(host: &mut FuzzHost, time: &mut u64, round: u64) {
    *time += 100_000;
    let now = clock(*time);
    let id = format!("t{round}");
    let payload = vec![b'p'; 200].into();
    let draft = TaskDraft { id: &id, kind: "noop", payload, ..TaskDraft::default() };
    let request = Request::Submit(vec![draft.check().expect("a valid task")]);
    let ask = Input::Request { ticket: Ticket(round), request, by: Default::default() };
    host.turn(now, [Input::Wake, ask]);
    for _ in 0..2 {
        let inputs = host.sync();
        host.turn(now, inputs);
        let inputs = host.history();
        host.turn(now, inputs);
    }
}

fn damage(disk: &mut Disk, u: &mut Unstructured<'_>) -> Result<()> {
    damage_files(disk, u)?;
    if bool::arbitrary(u)? {
        repair(disk, bool::arbitrary(u)?);
    }
    Ok(())
}

/// Removes, truncates, renames or overwrites up to 6 files.
pub(crate) fn damage_files(disk: &mut Disk, u: &mut Unstructured<'_>) -> Result<()> {
    for _ in 0..u.int_in_range(0..=6)? {
        let names: Vec<String> = disk.names().map(str::to_owned).collect();
        if names.is_empty() {
            return Ok(());
        }
        let name = names[u.choose_index(names.len())?].clone();
        let len = disk.read(&name).map_or(0, <[u8]>::len) as u64;
        match u.int_in_range(0..=9)? {
            0 => disk.remove(&name),
            1 => disk.truncate(&name, u.int_in_range(0..=len)?),
            2 => {
                let other = names[u.choose_index(names.len())?].clone();
                disk.rename(&name, &other);
            }
            3 => {
                let number = u.int_in_range(0..=20)?;
                let files = [DataFile::Segment(number), DataFile::Snapshot(number)];
                disk.rename(&name, &u.choose(&files)?.name());
            }
            4 => disk.rename(&name, &DataFile::Segment(u64::arbitrary(u)?).name()),
            kind => {
                // The important fields are near the start of a file.
                let at = if kind < 7 {
                    u.int_in_range(0..=len.min(300))?
                } else {
                    u.int_in_range(0..=len)?
                };
                let count = usize::from(u.int_in_range(1..=8_u8)?).min(u.len());
                let bytes = u.bytes(count)?.to_vec();
                let fits = bytes.len().min((len - at.min(len)) as usize);
                disk.write(&name, at, &bytes[..fits]);
            }
        }
    }
    Ok(())
}

/// Repairs the checksums, and with `link` the chain, so that the damage looks like valid data.
pub(crate) fn repair(disk: &mut Disk, link: bool) {
    let mut segments = BTreeMap::new();
    for name in disk.names() {
        if let Some(DataFile::Segment(number)) = DataFile::parse(name) {
            segments.insert(number, disk.read(name).unwrap_or_default().to_vec());
        }
    }
    let mut chain = None;
    for (number, mut bytes) in segments {
        if bytes.len() < crate::disk::HEADER {
            continue;
        }
        repair_header(&mut bytes, number, link, &mut chain);
        repair_records(&mut bytes, link, &mut chain);
        disk.write(&DataFile::Segment(number).name(), 0, &bytes);
    }
}
