package security

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

func TestKeygen(t *testing.T) {
	a, b := clitest.Run(t, nil, nil, "keygen"), clitest.Run(t, nil, nil, "keygen")
	key, err := base64.StdEncoding.DecodeString(strings.TrimSuffix(a.Out, "\n"))
	if err != nil || len(key) != 32 || a.Status != 0 {
		t.Errorf("keygen: %+v, %d bytes, %v", a, len(key), err)
	}
	if a.Out == b.Out {
		t.Error("keygen made the same key twice")
	}
}

func TestKeyIsReadFromFileAndStdin(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, []byte(clitest.KeyA+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, value := range []string{"@" + file, "-"} {
		f := &clitest.FakeAgent{}
		got := clitest.RunWithInput(t.Context(), f, clitest.KeyA+"\n", nil, "keyring", "-install", value)
		if got.Status != 0 || f.KeyringRequest.Key != clitest.KeyA || f.KeyringRequest.Operation != wire.KeyringInstall {
			t.Errorf("-install %s: %+v", value, got)
		}
		if strings.Contains(got.Out+got.ErrOut, clitest.KeyA) {
			t.Errorf("-install %s printed the key", value)
		}
	}
	f := &clitest.FakeAgent{}
	if got := clitest.RunWithInput(t.Context(), f, clitest.InUTF16(clitest.KeyA+"\r\n"), nil, "keyring", "-install", "-"); got.Status != 0 || f.KeyringRequest.Key != clitest.KeyA {
		t.Errorf("saved by PowerShell: %+v", got)
	}
	if got := clitest.Run(t, &clitest.FakeAgent{}, nil, "keyring", "-use", "@"+file+"x"); got.Status != 1 || !strings.Contains(got.ErrOut, "no such file") {
		t.Errorf("missing file: %+v", got)
	}
	big := strings.Repeat("A", cli.MaxSecretFile+1)
	if got := clitest.RunWithInput(t.Context(), &clitest.FakeAgent{}, big, nil, "keyring", "-use", "-"); got.Status != 1 || !strings.Contains(got.ErrOut, "larger than") {
		t.Errorf("endless input: status %d", got.Status)
	}
}
