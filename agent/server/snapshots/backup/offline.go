package backup

import (
	"context"
	"fmt"
	"io"

	"lictor/rpc/wire"
)

// Latest stands for the name of the newest backup.
const Latest = "latest"

// Open reads a backup of a datacenter from the folder or the bucket in s, without a cluster. name may be Latest. The caller closes the file.
func Open(ctx context.Context, s Settings, datacenter, name string) (_ wire.Backup, file io.ReadCloser, err error) {
	if !s.enabled() {
		return wire.Backup{}, nil, errOff
	}
	b := New(Config{Datacenter: datacenter, Others: func() []Server { return nil }})
	if name == Latest {
		list, err := b.list(ctx, s, &wire.SnapshotRequest{})
		if err != nil {
			return wire.Backup{}, nil, err
		}
		if name, err = latest(list, ownHistory{}); err != nil {
			return wire.Backup{}, nil, fmt.Errorf("cannot tell which backup is the latest, because %w", err)
		}
	}
	chosen, _ := parseName(datacenter, name)
	file, err = b.fetch(ctx, s, &wire.SnapshotRequest{Name: name, Local: true})
	return chosen, file, err
}
