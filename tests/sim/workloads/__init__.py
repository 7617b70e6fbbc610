"""The random requests of users and operators, one module for each subject."""
