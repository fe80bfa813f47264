"""All checks, in the order in which they are listed."""

from . import frames, results, leases, stops, leaving, notes, outcomes, progress, containment, durable  # noqa: F401, I001
from . import at_most_once, failover  # noqa: F401
from . import children, maps, races, names, inputs, held, retries, yields, helpers, random_programs  # noqa: F401
