"""Judges `cygnet config import` by the real programs, with generated configurations."""
