"""Federation: several clusters with one login and one endpoint."""
