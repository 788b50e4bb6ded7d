"""The rows of `make compare` for the features of sites."""
