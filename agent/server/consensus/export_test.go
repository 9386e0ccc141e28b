package consensus

// RoomWith returns the room on a disk of this size if Settings.MinFreeDisk is minFree.
func RoomWith(free, total, minFree uint64) Room {
	d := &disk{fileSize: segmentSize}
	d.minFree.Store(minFree)
	return d.roomFor(free, total)
}

// OnlyOwner removes the permissions of others from files.
var OnlyOwner = restrictToOwner
