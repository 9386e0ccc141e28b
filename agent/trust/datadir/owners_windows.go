package datadir

import "errors"

// Windows keeps owners and permissions in access control lists, which the agent does not read.

func otherWriters(string) string   { return "" }
func checkOwner(string, int) error { return nil }
func likelyUser(string) int        { return -1 }
func folderOwner(string) int       { return -1 }

// BecomeOwner does nothing on Windows, where new files inherit the permissions of their folder.
func BecomeOwner(string) error { return nil }

func checkLinkedFolder(string, string, int) error {
	return errors.New("on Windows it cannot tell who can change the symlink: replace it with a folder")
}
