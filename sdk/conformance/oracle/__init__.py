"""Random durable programs, and the transcript that every worker must produce for them."""
