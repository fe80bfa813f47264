//! How many connections a node holds and what their requests weigh, so that no crowd of callers
//! takes what its log, its peers and its workers need.
//!
//! Each connection is an open file, and a log that cannot open its next file ends the node. So a part
//! of the files is never given to connections ([`FILES_RESERVED`]), and when the rest is taken, the
//! connection leaves that has been quiet for longest. Peers and workers always have a stream open:
//! they are never quiet. Callers may keep two thirds of the connections at work; one more is told so
//! ([`Crowded`]). What is only half said counts as quiet.
//!
//! No holder of a token keeps out the administrator who comes to take it back, nor has all bytes for himself:
//! he has a share.

mod calls;
mod guarded;
mod messages;
mod shares;
mod strangers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use dtask_client::api::{Fault, Reason};
use dtask_core::limits::{
    CONNECTIONS_MAX, FILES_RESERVED, REQUESTS_BYTES_MAX, TOKEN_HELD_BYTES_MAX,
};
use dtask_core::pass::Role;
use futures_util::task::AtomicWaker;
use tokio::sync::{Notify, Semaphore};
use tonic::Code;

use crate::edge::authn::Door;
use crate::edge::authz::Needs;
use crate::edge::context::{Caller, FORWARDED, RequestContext};
use crate::edge::quota::{Share, Tab};

pub use calls::{Answered, Call, Kind, Received, Watch};
pub use guarded::{accept, accept_admin, greet};

/// The fewest connections with which a node is of use: its peers, a worker, a caller.
const CONNECTIONS_MIN: usize = 32;

/// Connections that holders of lesser tokens never keep at work.
const CONNECTIONS_RESERVED: usize = 4;
/// What administrators may send beyond the others.
const BYTES_RESERVED: usize = 1 << 20;
/// What the requests of one token may weigh.
const SHARE_BYTES_MAX: usize = REQUESTS_BYTES_MAX / 2;

/// How long answers may take to leave before their connection is ended.
const LAST_WORDS: std::time::Duration = std::time::Duration::from_millis(100);
/// How often connections are ended for what they hold, at most.
const SHED_EVERY: std::time::Duration = std::time::Duration::from_millis(10);
/// How often it is looked whose token has expired.
const EXPIRY_LOOK: std::time::Duration = std::time::Duration::from_secs(1);

/// The connections of one node.
#[derive(Debug)]
pub struct Room {
    door: Arc<Door>,
    began: Instant,
    connections_max: usize,
    guests: Mutex<Guests>,
    strangers: strangers::Strangers,
    /// Somebody has left.
    left: Notify,
    /// Connections of callers with a call at work.
    callers: AtomicUsize,
    /// Bytes of requests that are being received or answered.
    bytes: AtomicUsize,
    shares: shares::ByToken<Share>,
    /// A token holds more than its share.
    over: Arc<Notify>,
    /// Connections of anybody with a call at work.
    busy: AtomicUsize,
    /// From which second of the room's life on a refusal is logged again.
    tells_from: AtomicU64,
    /// Connections to the leader that streams of callers have for themselves.
    outgoing: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Guests {
    last: u64,
    here: BTreeMap<u64, Arc<Guest>>,
}

/// One connection.
#[derive(Debug)]
pub struct Guest {
    room: Arc<Room>,
    /// Calls at work: of everybody, and of callers alone.
    calls: AtomicUsize,
    asked: AtomicUsize,
    /// Since when none is, in milliseconds of the room's life.
    quiet_since: AtomicU64,
    /// It has to leave: its reads and writes end.
    leaves: AtomicBool,
    reader: AtomicWaker,
    /// It has shown the cluster's key.
    shows_key: AtomicBool,
    /// Whoever has shown a token there.
    callers: Mutex<Vec<Caller>>,
    tabs: shares::ByToken<Tab>,
}

/// Why a call is refused that somebody else's calls leave no room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crowded {
    /// So many connections of callers have calls at work.
    Connections(usize),
    /// The requests under way weigh too much.
    Bytes,
    /// Those of this token do.
    Share,
    /// The calls of this token hold nearly all of its share.
    Held,
    /// This token follows so many logs and events.
    Streams(usize),
}

/// How many connections each of `nodes` in this process may hold; `None` when there are too few
/// files for any.
pub fn connections(files: usize, nodes: usize) -> Option<usize> {
    let files = (files / nodes.max(1)).saturating_sub(FILES_RESERVED);
    // Two of five files are for output that is passed on from the leader.
    let each = (files * 3 / 5).min(CONNECTIONS_MAX);
    (each >= CONNECTIONS_MIN).then_some(each)
}

/// The fewest open files with which `nodes` start.
pub const fn files_min(nodes: usize) -> usize {
    nodes * (FILES_RESERVED + CONNECTIONS_MIN * 5 / 3 + 1)
}

impl Room {
    pub fn new(connections_max: usize, door: Arc<Door>) -> Arc<Self> {
        Arc::new(Self {
            door,
            began: Instant::now(),
            connections_max,
            guests: Mutex::default(),
            strangers: Mutex::default(),
            left: Notify::new(),
            callers: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            shares: Mutex::default(),
            over: Arc::default(),
            busy: AtomicUsize::new(0),
            tells_from: AtomicU64::new(0),
            outgoing: Arc::new(Semaphore::new(connections_max * 2 / 3)),
        })
    }

    /// Who comes in here.
    pub(crate) const fn door(&self) -> &Arc<Door> {
        &self.door
    }

    /// Ends the connections of those whose token was taken back or has expired, or holds too much, for as
    /// long as it is awaited.
    pub(crate) async fn send_away(&self) {
        let shed = async {
            loop {
                self.over.notified().await;
                self.shed();
                // All connections are looked at for it.
                tokio::time::sleep(SHED_EVERY).await;
            }
        };
        tokio::join!(shed, self.turn_away());
    }

    async fn turn_away(&self) {
        let mut changes = self.door.changes();
        loop {
            // What was being answered still has to leave: whoever takes his own token back hears of it.
            tokio::time::sleep(LAST_WORDS).await;
            for guest in self.guests().here.values() {
                let callers = guest.callers.lock().unwrap_or_else(PoisonError::into_inner);
                if callers.iter().any(|caller| !self.door.still_admits(caller)) {
                    guest.leave();
                }
            }
            self.tidy_shares();
            let _or_some_expire = tokio::time::timeout(EXPIRY_LOOK, changes.changed()).await;
        }
    }

    /// Places for connections that this node makes for its callers' streams.
    pub(crate) fn outgoing(&self) -> Arc<Semaphore> {
        self.outgoing.clone()
    }

    /// Takes a connection in; the number is its own.
    fn enter(self: &Arc<Self>) -> (u64, Arc<Guest>) {
        let guest = Arc::new(Guest {
            room: self.clone(),
            calls: AtomicUsize::new(0),
            asked: AtomicUsize::new(0),
            quiet_since: AtomicU64::new(self.now()),
            leaves: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            shows_key: AtomicBool::new(false),
            callers: Mutex::default(),
            tabs: Mutex::default(),
        });
        let mut guests = self.guests();
        guests.last += 1;
        let number = guests.last;
        guests.here.insert(number, guest.clone());
        (number, guest)
    }

    /// Waits until another connection fits, for which the quietest leaves.
    async fn make_room(&self) {
        loop {
            let left = self.left.notified();
            if !self.is_full() {
                return;
            }
            left.await;
        }
    }

    /// Whether every place is taken. Then the quietest guest has been told to leave, unless one is
    /// on its way out.
    fn is_full(&self) -> bool {
        let guests = self.guests();
        if guests.here.len() < self.connections_max {
            return false;
        }
        let mut quietest: Option<(u64, &Arc<Guest>)> = None;
        for guest in guests.here.values() {
            if guest.leaves.load(Ordering::Relaxed) {
                return true;
            }
            let since = guest.quiet_since.load(Ordering::Relaxed);
            let is_quiet = guest.calls.load(Ordering::Relaxed) == 0;
            if is_quiet && quietest.is_none_or(|(other, _)| since < other) {
                quietest = Some((since, guest));
            }
        }
        match quietest {
            Some((_, guest)) => guest.leave(),
            None => tracing::warn!(
                connections = self.connections_max,
                "connection limit reached and no connection is idle; raise the open file limit \
                 (LimitNOFILE)"
            ),
        }
        true
    }

    fn leave(&self, number: u64) {
        self.guests().here.remove(&number);
        self.left.notify_waiters();
    }

    fn guests(&self) -> MutexGuard<'_, Guests> {
        self.guests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many connections fit.
    pub(crate) const fn connections_max(&self) -> usize {
        self.connections_max
    }

    fn callers_max(&self) -> usize {
        self.connections_max * 2 / 3
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Takes `bytes` of a request in.
    fn weigh(&self, bytes: usize, context: &RequestContext) -> Result<(), Crowded> {
        let add = |to: &AtomicUsize| to.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let (all, share) =
            (add(&self.bytes), context.quota.as_ref().map(|tab| add(&tab.share.requests)));
        let most =
            REQUESTS_BYTES_MAX + if context.caller.administers() { BYTES_RESERVED } else { 0 };
        if all <= most && share <= Some(SHARE_BYTES_MAX) {
            return Ok(());
        }
        self.release(bytes, context);
        Err(if all <= most { Crowded::Share } else { Crowded::Bytes })
    }

    fn release(&self, bytes: usize, context: &RequestContext) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(tab) = &context.quota {
            tab.share.requests.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// One line a second, so that nobody fills a disk with them.
    fn may_tell(&self) -> bool {
        let second = self.now() / 1_000;
        self.tells_from.fetch_max(second + 1, Ordering::Relaxed) <= second
    }
}

impl Guest {
    /// A call begins to be worked at. Callers can be too many, and workers that show a token.
    fn work(&self, is_caller: bool, caller: &Caller) -> Result<(), Crowded> {
        let (room, administers) = (&self.room, caller.administers());
        let busy = room.busy.load(Ordering::Relaxed);
        let is_lesser = matches!(caller, Caller::Holder(_)) && !administers;
        let is_further = self.calls.load(Ordering::Relaxed) == 0;
        if is_lesser && is_further && busy + CONNECTIONS_RESERVED >= room.connections_max {
            return Err(Crowded::Connections(busy));
        }
        if is_caller && self.asked.fetch_add(1, Ordering::Relaxed) == 0 {
            let callers = room.callers.fetch_add(1, Ordering::Relaxed);
            if callers >= room.callers_max() + if administers { CONNECTIONS_RESERVED } else { 0 } {
                self.rest_of_caller();
                return Err(Crowded::Connections(callers));
            }
        }
        if self.calls.fetch_add(1, Ordering::Relaxed) == 0 {
            room.busy.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// It is over.
    fn rest(&self, is_caller: bool) {
        if is_caller {
            self.rest_of_caller();
        }
        self.quiet_since.store(self.room.now(), Ordering::Relaxed);
        if self.calls.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.room.busy.fetch_sub(1, Ordering::Relaxed);
            // Whoever waits for a place may have this one.
            self.room.left.notify_waiters();
        }
    }

    fn rest_of_caller(&self) {
        if self.asked.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.room.callers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Who has come in over this connection.
    pub(crate) fn admit<B>(
        &self,
        needs: Needs,
        request: &hyper::Request<B>,
    ) -> Result<RequestContext, Fault> {
        let (headers, method, path) = (request.headers(), request.method(), request.uri().path());
        let path = &path[..path.floor_char_boundary(200)];
        let shows_key = self.shows_key.load(Ordering::Relaxed);
        // Only a node passes calls on, whatever others say.
        let passed_on = shows_key && headers.contains_key(FORWARDED);
        let caller = self.room.door.admit((shows_key, passed_on), needs, headers);
        let context = caller.and_then(|caller| match passed_on {
            true => Ok(RequestContext::new(caller)),
            false => RequestContext::of(caller, needs, headers),
        });
        let mut context = context.inspect_err(|fault| {
            // The CLI asks for the settings with every submit, also with a restricted token.
            let is_routine = fault.code() == tonic::Code::PermissionDenied
                && path == "/dtask.v1.ClusterService/GetSettings";
            if !is_routine && self.room.may_tell() {
                tracing::warn!(%method, path, why = fault.0.detail, "request denied");
            }
        })?;
        context.quota = self.tab(&context.caller);
        let caller = &context.caller;
        let grave = matches!(needs, Needs::Everything(Role::Operate | Role::Admin));
        if let Some(actor) = caller.name().filter(|_| grave && !passed_on) {
            tracing::info!(actor, %method, path, "cluster-wide request authorized");
        }
        if matches!(caller, Caller::Holder(_)) && !passed_on {
            let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
            if !callers.contains(caller) {
                callers.push(caller.clone());
            }
        }
        Ok(context)
    }

    fn leave(&self) {
        self.leaves.store(true, Ordering::Release);
        self.reader.wake();
    }
}

impl From<Crowded> for Fault {
    fn from(crowded: Crowded) -> Self {
        let detail = match crowded {
            Crowded::Connections(count) => format!(
                "this node has reached its limit of {count} client connections with requests in \
                 progress; retry later, or use another node"
            ),
            Crowded::Share => format!(
                "this access token has reached its quota of {} MiB for requests in progress; retry \
                 later",
                SHARE_BYTES_MAX >> 20
            ),
            Crowded::Held => format!(
                "requests in progress and unread responses use nearly all of this access token's \
                 {} MiB memory quota; retry later, or give each client its own token",
                TOKEN_HELD_BYTES_MAX >> 20
            ),
            Crowded::Streams(count) => format!(
                "this access token has reached its quota of {count} log and event streams on this \
                 node; use another node, or give each client its own token"
            ),
            Crowded::Bytes => format!(
                "this node has reached its limit of {} MiB for requests in progress; retry later",
                REQUESTS_BYTES_MAX >> 20
            ),
        };
        Self::new(Code::ResourceExhausted, Reason::QueueFull, detail).retry_after_ms(1_000)
    }
}
