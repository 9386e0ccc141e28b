package call

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"lictor/rpc/wire"
)

// A handler can get these errors from a further call. Its own caller would send the request again, and repeat the first write.
func TestNoErrorInvitesARetryAfterAWrite(t *testing.T) {
	for name, cause := range map[string]error{
		"no leader": wire.ErrNoLeader,
		"no role":   fmt.Errorf("%w: servers may call this, %w", wire.ErrPermissionDenied, wire.ErrUnknownCaller),
	} {
		if err := runWriter(t.Context(), func(context.Context) error { return cause }); err != cause {
			t.Errorf("%s, before a write: got %v, want that error", name, err)
		}
		err := runWriter(t.Context(), func(ctx context.Context) error {
			NoteWrite(ctx)
			return cause
		})
		if !errors.Is(err, wire.ErrOutcomeUnknown) {
			t.Errorf("%s, after a write: got %v, want an unknown outcome", name, err)
		}
	}
}
