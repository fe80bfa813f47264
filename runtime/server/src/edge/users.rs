//! Relates sessions to users, in order to revoke all of a user's sessions and to divide a full
//! session table.
//!
//! Only an issuer and its `sub` claim identify a user, while a subject changes with the user's
//! email address. From feature level 4, a session is therefore named `SUBJECT#USER-RANDOM`, where
//! `USER` is a hash of `sub`. An earlier session is named `SUBJECT#RANDOM`.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::grant::{Session, TokenGrant, TokenGrants};
use dtask_core::limits::{SESSIONS_MAX, SESSIONS_PER_SUBJECT_MAX};
use dtask_core::time::Timestamp;

use super::secrets::sha256;

/// What a login has presented.
pub(crate) enum Proof {
    /// The secret of an access token, by its hash.
    Token(Option<[u8; 32]>),
    /// A JWT, by its [`user_hash`].
    User(String),
}

/// The hash that stands for a `sub` claim in the names of subjects and sessions.
pub(crate) fn user_hash(sub: &str) -> String {
    hex::encode(&sha256(sub)[..8])
}

/// The issuer's name and the user's hash, unless the subject is a plain email address.
fn user_in_subject(subject: &str) -> Option<(&str, String)> {
    let (issuer, name) = subject.split_once(':')?;
    match name.rsplit_once('~') {
        Some((_, hash)) => Some((issuer, hash.to_owned())),
        None if name.contains('@') => None,
        None => {
            let sub = percent_encoding::percent_decode_str(name).decode_utf8().ok()?;
            Some((issuer, user_hash(&sub)))
        }
    }
}

/// The issuer's name and the user's hash, if the session is from single sign-on and records them.
fn user_of<'a>(name: &str, session: &'a Session) -> Option<(&'a str, String)> {
    let (issuer, _) = session.subject.split_once(':').filter(|_| session.parent.is_none())?;
    match name.rsplit_once('#')?.1.split_once('-') {
        Some((hash, _)) => Some((issuer, hash.to_owned())),
        None => user_in_subject(&session.subject),
    }
}

fn sessions(grants: &TokenGrants) -> impl Iterator<Item = (&str, &TokenGrant, &Session)> {
    grants.iter().filter_map(|(name, grant)| Some((&**name, grant, grant.session.as_deref()?)))
}

/// The names of the sessions of `subject`, and of its users' sessions under other subjects.
/// `issuer_id` maps an issuer's name to its `iss` claim, which several names can share.
pub(crate) fn sessions_of<'a>(
    grants: &'a TokenGrants,
    subject: &str,
    issuer_id: impl Fn(&str) -> String,
) -> BTreeSet<&'a str> {
    let identify = |(issuer, hash): (&str, String)| (issuer_id(issuer), hash);
    let all = sessions(grants).map(|(name, _, it)| (name, it, user_of(name, it).map(identify)));
    let all = Vec::from_iter(all);
    let named = all.iter().filter(|it| *it.1.subject == *subject).filter_map(|it| it.2.clone());
    let users = BTreeSet::from_iter(named.chain(user_in_subject(subject).map(identify)));
    let of_users = all.iter().filter(|it| it.2.as_ref().is_some_and(|user| users.contains(user)));
    let subjects = BTreeSet::from_iter(of_users.map(|it| &*it.1.subject));
    let selected = all.iter().filter(|(_, session, user)| match user {
        _ if *session.subject == *subject => true,
        Some(user) => users.contains(user),
        // A session that records no user can be recognized only by its address.
        None => session.parent.is_none() && subjects.contains(&*session.subject),
    });
    selected.map(|it| it.0).collect()
}

/// The session that must end so that the session `name` fits into a full table, if any.
///
/// The table is divided equally among issuers, and an issuer's part among its users, so a workload
/// that invents subjects gains nothing from other issuers. Logins with access tokens count as one
/// issuer. A session is taken only from a holder that would still have as many as the taker.
pub(crate) fn displaced_by<'a>(
    grants: &'a TokenGrants,
    (name, new): (&str, &'a Session),
    now: Timestamp,
) -> Option<&'a str> {
    let holder = |name: &str, session: &'a Session| {
        let issuer = session.subject.split_once(':').filter(|_| session.parent.is_none());
        user_of(name, session)
            .unwrap_or_else(|| (issuer.map_or("", |it| it.0), session.subject.to_string()))
    };
    let mut issuers = BTreeMap::<&str, BTreeMap<String, Vec<_>>>::new();
    for (name, grant, session) in sessions(grants).filter(|it| it.1.is_valid(now)) {
        let (issuer, user) = holder(name, session);
        issuers.entry(issuer).or_default().entry(user).or_default().push((grant.created_at, name));
    }
    let total = |users: &BTreeMap<String, Vec<_>>| users.values().map(Vec::len).sum::<usize>();
    // A subject that is at its own limit gives up its oldest session anyway.
    let own = sessions(grants).filter(|it| it.2.subject == new.subject && it.1.is_valid(now));
    if issuers.values().map(total).sum::<usize>() < SESSIONS_MAX
        || own.count() >= SESSIONS_PER_SUBJECT_MAX
    {
        return None;
    }
    let (issuer, user) = holder(name, new);
    let (own, largest) = (issuers.get(issuer), issuers.values().max_by_key(|it| total(it))?);
    let (users, kept) = match own {
        Some(own) if total(largest) <= total(own) + 1 => {
            (own, own.get(&user).map_or(0, Vec::len) + 1)
        }
        Some(_) | None => (largest, 0),
    };
    let held = users.values().max_by_key(|it| it.len()).filter(|it| it.len() > kept)?;
    held.iter().min().map(|it| it.1)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::grant::SessionKind;
    use dtask_proto::v1;

    use super::*;

    fn session(name: &str) -> Session {
        let (subject, _) = name.split_once('#').expect("a session's name");
        Session { kind: SessionKind::Cli, subject: subject.into(), parent: None }
    }

    /// Sessions with these names, oldest first.
    fn table(names: impl IntoIterator<Item = String>) -> TokenGrants {
        let role = v1::AccessRole::Read.into();
        let asked = v1::CreateTokenRequest { name: "a".to_owned(), role, ..Default::default() };
        let grant = crate::convert::grant::requested_grant(&asked).expect("it is valid");
        let entry = |(name, at): (String, i64)| {
            let (session, created_at) = (Some(session(&name).into()), Timestamp::from_micros(at));
            (name.into(), TokenGrant { session, created_at, ..grant.clone() })
        };
        names.into_iter().zip(0..).map(entry).collect()
    }

    #[test]
    fn subject_selects_its_users_sessions_with_and_without_a_recorded_user() {
        let (ann, bob) = (user_hash("id 1"), user_hash("id 2"));
        let own = [
            format!("corp:new@example.com#{ann}-1"),
            format!("corp:old@example.com#{ann}-2"),
            format!("alias:id%201#{ann}-3"),
            "corp:old@example.com#4".to_owned(),
            "corp:id%201#5".to_owned(),
            format!("corp:ann~{ann}#6"),
        ];
        let others = [
            format!("other:new@example.com#{ann}-7"),
            // This user has taken over the address.
            format!("corp:old@example.com#{bob}-8"),
            "corp:bob@example.com#9".to_owned(),
        ];
        let grants = table(own.iter().cloned().chain(others));
        for subject in ["corp:new@example.com", "corp:id%201", &format!("corp:any~{ann}")] {
            let found = sessions_of(&grants, subject, |name| name.replace("alias", "corp"));
            assert_eq!(found, own.iter().map(String::as_str).collect(), "{subject}");
        }
    }

    fn displaced(grants: &TokenGrants, name: &str) -> Option<String> {
        displaced_by(grants, (name, &session(name)), Timestamp::default()).map(str::to_owned)
    }

    #[test]
    fn full_table_gives_up_the_oldest_session_of_its_largest_user() {
        // One user has many subjects.
        let renamed = (0..300).map(|n| format!("corp:name{n}~u#u-{n}"));
        let rest = (300..SESSIONS_MAX).map(|n| format!("corp:user{}#{n}", n % 20));
        let mut grants = table(renamed.chain(rest));
        for name in ["corp:ann#1", "corp:user1#1", "ci:job#1"] {
            assert_eq!(displaced(&grants, name).as_deref(), Some("corp:name0~u#u-0"), "{name}");
        }
        assert_eq!(displaced(&grants, "corp:another~u#u-1"), None);
        grants.remove("corp:user0#300");
        assert_eq!(displaced(&grants, "corp:ann#1"), None);
    }

    #[test]
    fn invented_subjects_displace_nobody_and_yield_to_other_issuers() {
        let people = (0..10).map(|n| format!("corp:ann#{n}"));
        let grants = table(people.chain((10..SESSIONS_MAX).map(|n| format!("ci:branch{n}#{n}"))));
        assert_eq!(displaced(&grants, "ci:another#1"), None);
        assert!(displaced(&grants, "corp:ann#10").is_some_and(|it| it.starts_with("ci:")));
    }
}
