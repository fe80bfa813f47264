//! Tests of the configuration, the rules and the verification of JWTs, without a network.

use std::path::Path;

use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::*;

const ISSUER: &str = "https://issuer.example";
const ADMINS: &str = "match.groups = 'admins'\nrole = 'admin'";

/// A file with one provider, which has these further keys and these rules.
fn file(issuer: &str, keys: &str, rules: &[&str]) -> String {
    let rules =
        String::from_iter(rules.iter().map(|rule| ["[[provider.rule]]\n", rule, "\n"].concat()));
    format!(
        "url = 'https://dtask.example'\n[[provider]]\nname = 'corp'\nissuer = '{issuer}'\n\
         client_id = 'dtask'\n{keys}\n{rules}"
    )
}

#[track_caller]
fn assert_refused(text: &str, expected: &str) {
    let error = Sso::parse(text, Path::new("/nonexistent")).expect_err(text);
    assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
}

/// The role and queues that a login gets, or the error.
fn outcome(rules: &[&str], mut claims: Value, purpose: Purpose<'_>) -> String {
    let sso = Sso::parse(&file(ISSUER, "", rules), Path::new("")).expect("the file is valid");
    claims["sub"] = "u1".into();
    let claims = rules::with_verified_email(serde_json::from_value(claims).expect("an object"));
    match sso.admit(&sso.issuers[0], &claims, purpose) {
        Ok(Admitted { grant, .. }) => format!("{:?} {:?}", grant.role(), grant.queues),
        Err(error) => error.0.detail,
    }
}

fn admits(condition: &str, claims: Value) -> bool {
    outcome(&[&format!("{condition}\nrole = 'read'")], claims, Purpose::Any) == "Read []"
}

#[test]
fn invalid_provider_is_refused_with_its_cause() {
    for (issuer, keys, expected) in [
        ("http://issuer.example", "", "must use HTTPS"),
        ("http://127.0.0.1.example", "", "must use HTTPS"),
        ("https://login.microsoftonline.com/common/v2.0", "", "multi-tenant"),
        (ISSUER, "client_secret = 'hunter2'", "line 6: unknown field `client_secret`"),
        (ISSUER, "client_secret_file = 'secret'", "cannot read /nonexistent/secret"),
        (ISSUER, "ca_file = 'ca.pem'", "/nonexistent/ca.pem"),
        (ISSUER, "lifetime = '2d'", "from 1s to 24h"),
        (ISSUER, "audience = 'a'", "audience applies only to a [[workload]]"),
        (ISSUER, "client_auth = 'post'", "expected `client_secret_basic` or `client_secret_post`"),
        (ISSUER, "jwks_url = 'http://example.com/keys'", "jwks_url must use HTTPS"),
    ] {
        assert_refused(&file(issuer, keys, &[ADMINS]), expected);
    }
    let valid = file(ISSUER, "", &[ADMINS]);
    assert_refused(&valid.replace("dtask.example", "dtask.example/ui"), "url must be");
    assert_refused(&valid.replace("url =", "# url ="), "url is required");
    assert_refused(&format!("cli_redirect = 'http://a.example:1/'\n{valid}"), "cli_redirect");
    assert_refused(&format!("{valid}[[workload]]\nname = 'corp'\nissuer = 'a'"), "used twice");
    assert_refused(&file(ISSUER, "", &[]), "no rule");
    assert_refused("", "no [[provider]]");
    assert_refused("[provider]\nname = 'corp'", "use double brackets");
}

#[test]
fn rule_that_admits_too_many_or_has_an_invalid_scope_is_refused() {
    for (rule, expected) in [
        ("role = 'read'", "rule 2: it would admit everyone"),
        ("match = { aud = 'a', iss = 'b', email_verified = true }\nrole = 'read'", "everyone"),
        ("match.sub = '*'\nrole = 'read'", "match.sub has the invalid value"),
        ("match.sub = 'repo:acme*'\nrole = 'read'", "invalid value"),
        ("match.email = '*example.com'\nrole = 'read'", "invalid value"),
        ("match.email = '@example.com'\nrole = 'read'", "*@DOMAIN"),
        ("match.groups = []\nrole = 'read'", "invalid value"),
        ("match = { sub = 'a', realm = {} }\nrole = 'read'", "match.realm has the invalid value"),
        ("match.sub = 'a'\nrole = 'worker'", "give workers an access token"),
        ("match.sub = 'a'\nrole = 'admin'\nnamespace = 'shop'", "cannot be limited"),
        ("match.sub = 'a'\nrole = 'read'\nnamespace = ''", "not a valid namespace"),
        ("match.sub = 'a'\nrole = 'read'\nqueues = ['a/b', 'c/d']", "one namespace"),
        ("match.sub = 'a'\nrole = 'read'\nqueue = 'mail'", "unknown field `queue`"),
    ] {
        assert_refused(&file(ISSUER, "", &[ADMINS, rule]), expected);
    }
    let domain = "match.email = '*@example.com'\nrole = 'read'";
    assert_refused(&file(jwt::GOOGLE, "", &[domain]), "match.hd");
}

#[test]
fn conditions_match_strings_lists_and_nested_claims() {
    let groups = "match.groups = ['a', 'b']";
    assert!(admits(groups, json!({"groups": "b"})) && admits(groups, json!({"groups": [1, "a"]})));
    for other in [json!("a,b"), json!(["A"]), json!([]), json!({"a": "a"}), Value::Null] {
        assert!(!admits(groups, json!({"groups": other})), "{other}");
    }
    assert!(admits("match.realm_access.roles = 'a'", json!({"realm_access": {"roles": ["a"]}})));
    let pod = "match.'kubernetes.io' = { namespace = 'ci', pod.name = 'p' }";
    assert!(admits(pod, json!({"kubernetes.io": {"namespace": "ci", "pod": {"name": "p"}}})));
    assert!(!admits(pod, json!({"kubernetes.io": {"namespace": "ci"}})));
    assert!(admits("match = { id = 7, safe = true }", json!({"id": "7", "safe": "true"})));
    assert!(admits("match.repo = 'acme/*'", json!({"repo": "acme/app"})));
    assert!(!admits("match.repo = 'acme/*'", json!({"repo": "acme-evil/app"})));
}

#[test]
fn email_counts_only_if_it_is_verified() {
    let admitted = |email: &str, verified: Value| {
        admits("match.email = '*@Example.com'", json!({"email": email, "email_verified": verified}))
    };
    assert!(admitted("A@example.COM", json!(true)) && admitted("a@example.com", json!("true")));
    for verified in [json!(false), json!("false"), Value::Null] {
        assert!(!admitted("a@example.com", verified));
    }
    assert!(!admitted("a@example.com.evil.example", json!(true)));
}

#[test]
fn purpose_selects_among_the_matching_rules() {
    let rules = [
        "match.groups = 'shop'\nrole = 'operate'\nnamespace = 'shop'",
        "match.groups = 'bank'\nrole = 'submit'\nnamespace = 'bank'\nqueues = ['mail']",
        "match.groups = 'staff'\nrole = 'read'",
    ];
    let of = |groups: &[&str], purpose| outcome(&rules, json!({"groups": groups}), purpose);
    let all = ["staff", "bank", "shop"];
    assert_eq!(of(&all, Purpose::Any), r#"Operate ["shop/*"]"#);
    assert_eq!(of(&all, Purpose::Namespace("bank")), r#"Submit ["bank/mail"]"#);
    assert_eq!(of(&all, Purpose::Namespace("other")), "Read []");
    assert_eq!(of(&all, Purpose::WebUi), "Read []");
    assert!(of(&["shop"], Purpose::WebUi).contains("cannot use the web UI"));
    assert!(of(&["shop"], Purpose::Namespace("bank")).contains("to the namespace bank"));
    assert!(of(&["guests"], Purpose::Any).starts_with("no rule admits corp:u1"));
}

#[test]
fn refusal_explains_missing_groups() {
    let of = |claims| outcome(&[ADMINS], claims, Purpose::Any);
    assert!(of(json!({})).ends_with("did not send: groups"));
    assert!(of(json!({"_claim_names": {"groups": "src1"}})).contains("too many groups"));
}

#[test]
fn no_claim_gives_a_user_the_subject_of_another() {
    let subject = |claims: Value| {
        let claims = rules::with_verified_email(serde_json::from_value(claims).expect("an object"));
        rules::subject(&"p".repeat(32), Some("nick"), &claims)
    };
    let (alice, long) = (subject(json!({"sub": "1", "nick": "alice"})), "é".repeat(200));
    let all = [
        subject(json!({"sub": "1", "email": "a@example.com", "email_verified": true})),
        subject(json!({"sub": "2", "email": "a@example.com"})),
        subject(json!({"sub": "a@example.com"})),
        subject(json!({"sub": "2", "nick": "a@example.com"})),
        subject(json!({"sub": "2", "nick": "alice"})),
        subject(json!({"sub": &alice[33..]})),
        subject(json!({"sub": "a#b\n c"})),
        subject(json!({"sub": format!("{long}1")})),
        subject(json!({"sub": format!("{long}2")})),
        alice,
    ];
    assert_eq!(std::collections::BTreeSet::from_iter(&all).len(), all.len(), "{all:?}");
    let is_plain = |it: &String| it.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    assert!(all.iter().all(|it| it.len() <= 128 && is_plain(it)), "{all:?}");
}

struct Signer(EcdsaKeyPair);

impl Signer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&P256, &random).expect("a key");
        Self(EcdsaKeyPair::from_pkcs8(&P256, key.as_ref(), &random).expect("a key"))
    }

    /// The key, among others that must be skipped.
    fn jwks(&self) -> String {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
        let own = json!({"kty": "EC", "crv": "P-256", "kid": "k", "x": x, "y": y});
        json!({"keys": [{"kty": "future"}, {"kty": "oct", "kid": "k", "k": "AA"}, own]}).to_string()
    }

    /// A valid JWT, apart from the `changes` to its claims.
    fn jwt(&self, algorithm: &str, changes: &Value) -> String {
        let mut claims =
            json!({"iss": ISSUER, "aud": ["a", "dtask"], "sub": "job", "exp": 1_u64 << 40});
        changes.as_object().into_iter().flatten().for_each(|(name, it)| claims[name] = it.clone());
        let parts = [json!({"alg": algorithm, "kid": "k"}), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.0.sign(&SystemRandom::new(), message.as_bytes()).expect("it signs");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

#[test]
fn jwt_needs_a_valid_signature_issuer_audience_and_time() {
    let signer = Signer::new();
    let keys = jwt::Keys::parse(signer.jwks().as_bytes()).expect("one key is usable");
    let verify = |jwt: &str, issuer| keys.verify(jwt, issuer, "dtask").map(|it| it.is_some());
    assert_eq!(verify(&signer.jwt("ES256", &json!({})), ISSUER), Ok(true));
    assert_eq!(verify(&Signer::new().jwt("ES256", &json!({})), ISSUER), Ok(false));
    let short = signer.jwt("ES256", &json!({"iss": "accounts.google.com"}));
    assert_eq!(verify(&short, jwt::GOOGLE), Ok(true));
    for (algorithm, changes, expected) in [
        ("none", json!({}), "algorithm"),
        ("HS256", json!({}), "algorithm"),
        ("ES256", json!({"iss": "issuer.example"}), "issuer"),
        ("ES256", json!({"iss": format!("{ISSUER}/")}), "issuer"),
        ("ES256", json!({"aud": "other"}), "audience"),
        ("ES256", json!({"aud": null}), "claim aud"),
        ("ES256", json!({"exp": 1}), "expired"),
        ("ES256", json!({"exp": "never"}), "claim exp"),
        ("ES256", json!({"nbf": 1_u64 << 39}), "not valid yet"),
    ] {
        let error = verify(&signer.jwt(algorithm, &changes), ISSUER).expect_err(expected);
        assert!(error.0.detail.contains(expected), "{changes}: {error:?}");
    }
}

#[tokio::test]
async fn rotated_key_works_at_once_and_replaces_the_old_one() {
    let folder = tempfile::tempdir().expect("a directory");
    let write =
        |name, text: String| std::fs::write(folder.path().join(name), text).expect("written");
    let (old, new) = (Signer::new(), Signer::new());
    write("keys", old.jwks());
    // As a Windows editor saves it.
    write(
        "sso.toml",
        format!(
            "\u{feff}[[workload]]\r\nname = 'ci'\r\nissuer = '{ISSUER}'\r\naudience = 'dtask'\r\n\
         jwks_file = 'keys'\r\nrule = [{{ match.sub = 'job', role = 'submit' }}]\r\n"
        ),
    );
    let sso = Sso::read(&folder.path().join("sso.toml")).expect("the file is valid");
    let exchange = async |signer: &Signer| {
        let grant = sso.exchange(None, &signer.jwt("ES256", &json!({})), Purpose::Any).await;
        grant.map_or_else(|error| error.0.detail, |it| it.grant.name)
    };
    assert_eq!(exchange(&old).await, "ci:job");
    write("keys", new.jwks());
    assert_eq!(exchange(&new).await, "ci:job");
    assert!(exchange(&old).await.contains("signature"));
    assert!(sso.reserves("ci:job") && !sso.reserves("ci"));
}
