"""Large values: they go to a store of the user's choice, and the cluster gets a reference.

`references` has the format and the blocking calls, `transfers` runs them for a client or an attempt, and `folder` is
the built-in store. docs/guides/large-values.md describes the feature.
"""

from dtask.blobs.folder import Folder
from dtask.blobs.references import Store, load, save
from dtask.errors import StoreError

__all__ = ["Folder", "Store", "StoreError", "load", "save"]
