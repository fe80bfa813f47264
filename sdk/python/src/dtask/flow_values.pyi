# The path of this module in version 0.3.0. `dtask.durable` provides it at run time.
from dtask.durable.flow_values import *  # noqa: F403
