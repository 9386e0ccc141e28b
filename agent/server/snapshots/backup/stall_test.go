package backup

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// trickle is a response body that takes pause for each byte. Like a real body, it fails when its request is canceled.
type trickle struct {
	ctx   context.Context
	pause time.Duration
	io.Reader
}

func (r trickle) Read(p []byte) (int, error) {
	select {
	case <-time.After(r.pause):
		return r.Reader.Read(p[:1])
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	}
}

func TestStalledAndSlowTransfers(t *testing.T) {
	const content = "<ListBucketResult><Name>backups</Name></ListBucketResult>"
	const slow, stalled = stallTimeout - time.Second, 24 * time.Hour
	calls := map[string]func(context.Context, *bucket) error{
		"list": func(ctx context.Context, b *bucket) error {
			_, err := b.list(ctx, "")
			return err
		},
		"upload": func(ctx context.Context, b *bucket) error {
			return b.put(ctx, "name", func(w io.Writer) error {
				_, err := io.WriteString(w, content)
				return err
			})
		},
		"download": func(ctx context.Context, b *bucket) error {
			file, err := b.get(ctx, "name")
			if err != nil {
				return err
			}
			defer file.Close()
			time.Sleep(2 * stallTimeout) // a busy caller is not the store's fault
			_, err = io.ReadAll(file)
			return err
		},
		"delete": func(ctx context.Context, b *bucket) error { return b.remove(ctx, "name") },
	}
	for name, call := range calls {
		for _, pause := range []struct{ request, header, body time.Duration }{
			{slow, slow, slow}, {stalled, 0, 0}, {0, stalled, 0}, {0, 0, stalled},
		} {
			b := bucketWith(t, Settings{Bucket: "backups", Region: "r"}, nil, func(r *http.Request) (*http.Response, error) {
				var sent io.Reader = strings.NewReader("")
				if r.Body != nil {
					sent = r.Body
				}
				if _, err := io.ReadAll(trickle{r.Context(), pause.request, sent}); err != nil {
					return nil, err
				}
				if r.Body == nil && pause.request == slow {
					pause.header = 0 // without a body, the two pauses would be one
				}
				if _, err := io.ReadAll(trickle{r.Context(), pause.header, strings.NewReader("")}); err != nil {
					return nil, err
				}
				response := answerWith(200, "")
				response.Body = io.NopCloser(trickle{r.Context(), pause.body, strings.NewReader(content)})
				return response, nil
			})
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				err := call(t.Context(), b)
				switch took := time.Since(began); {
				case pause.body == slow && err != nil:
					t.Errorf("a slow %s fails after %s: %v", name, took, err)
				case pause.body != slow && (err == nil || !strings.Contains(err.Error(), "bucket backups has stalled") || took > 3*stallTimeout):
					t.Errorf("%s with the pauses %v ends after %s with %v", name, pause, took, err)
				}
			})
		}
	}
}
