"""Durable functions."""
