//! Reads a model from bytes, for the fuzz targets.

use dtask_explain::forecast::Model;

use super::file;
use crate::files::source;

/// Reads a model file. Returns the model to simulate, and the text that `--save-model` would write.
pub fn read_model(bytes: &[u8]) -> Result<(Model, String), String> {
    let mut model = file::read(&source("model.yaml", bytes)?).map_err(|it| it.to_string())?;
    let text = file::text(&model).map_err(|error| error.0.detail)?;
    model.hash_keys();
    Ok((model.to_engine().map_err(|it| it.to_string())?, text))
}
