"""The APIs that a member serves to clients and operators."""
