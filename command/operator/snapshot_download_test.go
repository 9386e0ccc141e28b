package operator

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/command/clitest"
)

func TestRestoreOfABackupThatBreaksOff(t *testing.T) {
	t.Parallel()
	const name = "lictor-dc1-20270105T141540Z-19acc63b327f-11.snap"
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/snapshot/backups":
			io.WriteString(w, `{"Latest":"`+name+`","Backups":[{"Name":"`+name+`"}]}`)
		case "/v1/snapshot/backup/" + name:
			w.Header().Set("Content-Length", "1000")
			io.WriteString(w, strings.Repeat("x", 100))
		default:
			io.Copy(io.Discard, r.Body)
		}
	}))
	defer agent.Close()
	got := clitest.Run(t, nil, nil, "snapshot", "restore", "-http-addr="+agent.URL, "-yes", "latest")
	if got.Status != 1 || !strings.Contains(got.ErrOut, "the download of the backup broke off") {
		t.Errorf("%+v", got)
	}
}
