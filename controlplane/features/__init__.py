"""The features of the control plane, one package each; ``installed.py`` lists them."""
