//! The option with which `dtask serve` and `dtask dev` admit other users of the machine.

use clap::Args;
use dtask_client::platform::users;

use crate::failure::Failure;

#[derive(Args, Clone, Debug)]
pub(super) struct UserOptions {
    /// Give these users of this machine full access, by name or id, comma-separated. Without a
    /// cluster key or --insecure, a node otherwise serves only its own user and root
    #[arg(
        long,
        env = "DTASK_ALLOW_USER",
        value_name = "USER",
        value_delimiter = ',',
        help_heading = "Security"
    )]
    allow_user: Vec<String>,
}

impl UserOptions {
    /// The users' ids. Fails if the node does not check users, which `allow_remote` implies.
    pub(super) fn parse(&self, allow_remote: bool) -> Result<Vec<u32>, Failure> {
        if allow_remote && !self.allow_user.is_empty() {
            let why = "--allow-user restricts nothing on a node with --insecure or credentials";
            return Err(Failure::usage(why).hint("remove --allow-user, or the other option"));
        }
        let id = |user: &String| {
            users::id_of(user).or_else(|| user.parse().ok()).ok_or_else(|| {
                Failure::usage(format!("--allow-user: unknown user `{user}`"))
                    .hint("check the name, or pass the id that `id -u USER` prints")
            })
        };
        self.allow_user.iter().map(id).collect()
    }
}
