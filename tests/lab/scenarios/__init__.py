"""Labs that are set up for one subject, with the steps that its tests share."""
