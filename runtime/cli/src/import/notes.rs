//! The differences between a job and its task.

/// The notes on one job.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Every note, as it is printed.
    pub texts: Vec<String>,
    /// The dropped fields that can change the job's outcome: the name for `--drop-field`, and the
    /// note.
    pub dropped: Vec<(String, String)>,
}

impl Notes {
    /// Adds a note that does not fail the import.
    pub(super) fn push(&mut self, text: String) {
        self.texts.push(text);
    }

    /// Adds a note that fails the import, unless `--drop-field` names `field`.
    pub(super) fn drop_field(&mut self, field: &str, text: String) {
        self.dropped.push((field.to_owned(), text.clone()));
        self.push(text);
    }

    /// Adds the notes on a job that has become the step `name`.
    pub(super) fn add_step(&mut self, name: &str, step: Self) {
        let named = |text| format!("step {name}: {text}");
        self.texts.extend(step.texts.into_iter().map(named));
        self.dropped.extend(step.dropped.into_iter().map(|(field, text)| (field, named(text))));
    }
}
