"""The importer and uploader for AWS and OpenStack, a child of the vault, one for each order.

It gets the account on its standard input, and creates and deletes nothing at the provider. Only
this process loads boto3 and the calls to providers.
"""
