//! `--version` identifies the build of each binary.
#![cfg(not(madsim))]

use std::process::Command;

use dtask_core::member::FeatureLevels;

#[test]
fn version_shows_release_commit_feature_levels_and_tzdata() {
    for (binary, name) in [
        (env!("CARGO_BIN_EXE_dtask"), "dtask"),
        (env!("CARGO_BIN_EXE_dtask-scheduler"), "dtask-serve"),
        (env!("CARGO_BIN_EXE_dtask-worker"), "dtask-work"),
    ] {
        let output = Command::new(binary).arg("--version").output().expect("the binary starts");
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let lines: Vec<&str> = text.lines().collect();
        let [version, commit, levels, tzdata] = lines[..] else { panic!("{text}") };
        assert_eq!(version, format!("{name} {}", env!("CARGO_PKG_VERSION")));
        assert_eq!(commit, concat!("commit: ", env!("DTASK_COMMIT")));
        assert_eq!(
            levels,
            format!(
                "feature levels: {} to {}",
                FeatureLevels::SUPPORTED.min,
                FeatureLevels::SUPPORTED.max
            )
        );
        // A tzdata version is a year and a letter, such as 2026a.
        let (year, letter) = tzdata.strip_prefix("tzdata: ").expect(tzdata).split_at(4);
        assert!(year.parse::<u16>().is_ok_and(|year| year >= 2026), "{tzdata}");
        assert!(!letter.is_empty() && letter.chars().all(|c| c.is_ascii_lowercase()), "{tzdata}");
    }
}
