package consensus

// OnlyOwner removes the permissions of others from files.
var OnlyOwner = restrictToOwner
