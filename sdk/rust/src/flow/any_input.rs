//! The calls that opt out of the comparison of inputs, and so can take closures.

use std::ops::{ControlFlow, Deref, DerefMut};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Flow, StepContext, StepOptions};
use crate::Failure;

/// The result of [`Flow::any_input`]. It has the other calls of a [`Flow`] too.
#[derive(Debug)]
pub struct AnyInput(pub(super) Flow);

impl AnyInput {
    /// Like [`Flow::step`], with a closure and no input.
    ///
    /// # Errors
    /// The same as for [`Flow::step`].
    pub async fn step<T, F>(
        &mut self,
        name: &str,
        body: impl FnOnce(StepContext) -> F,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let mut body = Some(body);
        let once = move |(), step| body.take().expect("a step without retries has one try")(step);
        self.0.run_step(name, StepOptions::new(), (), once).await
    }

    /// Like [`Flow::step_with`], with a closure and no input.
    ///
    /// # Errors
    /// The same as for [`Flow::step_with`].
    pub async fn step_with<T, F>(
        &mut self,
        name: &str,
        options: StepOptions,
        body: impl Fn(StepContext) -> F,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        self.0.run_step(name, options, (), move |(), step| body(step)).await
    }

    /// Like [`Flow::repeat`], with a closure and no input.
    ///
    /// # Errors
    /// The error of `body`.
    pub async fn repeat<S, T, F>(
        &mut self,
        name: &str,
        initial: S,
        body: impl Fn(S, Flow) -> F,
    ) -> Result<T, Failure>
    where
        S: Serialize + DeserializeOwned,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<ControlFlow<T, S>, Failure>>,
    {
        self.0.run_loop(name, (), initial, move |(), state, flow| body(state, flow)).await
    }
}

impl Deref for AnyInput {
    type Target = Flow;

    fn deref(&self) -> &Flow {
        &self.0
    }
}

impl DerefMut for AnyInput {
    fn deref_mut(&mut self) -> &mut Flow {
        &mut self.0
    }
}
