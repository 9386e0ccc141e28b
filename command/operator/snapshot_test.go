package operator

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/agent/server/snapshots/archive"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

func TestSnapshotSave(t *testing.T) {
	packed, _, _ := clitest.MakeSnapshot(t)
	dir := t.TempDir()
	path := filepath.Join(dir, "t.snap")
	self := `{"Config":{"Version":"0.1.0","Datacenter":"dc1","NodeName":"n1"},"Stats":{"consul":{"leader":"true"}}}`
	answers := map[string]string{"GET /v1/snapshot": string(packed), "GET /v1/snapshot?dc=dc2&stale=": string(packed), "GET /v1/agent/self": self}
	const saved = "Saved and verified snapshot to index 7\nConsul cannot restore this snapshot: upgrade all servers of this cluster, and save it again\n"
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "save", Args: []string{"snapshot", "save", path}, Answers: answers, Out: saved},
		{Name: "save elsewhere", Args: []string{"snapshot", "save", "-datacenter=dc2", "-stale", path}, Answers: answers, Out: saved,
			ErrOut: "There is no leader. The server that saved the snapshot last heard from a leader 0s ago, so later writes are not in the snapshot\n"},
		{Name: "save with facts", Args: []string{"snapshot", "save", "-append-filename=version,dc,node,status", path}, Answers: answers, Out: saved},
		{Name: "unknown fact", Args: []string{"snapshot", "save", "-append-filename=x", path}, Answers: answers, Status: 1, ErrOut: "~unknown part \"x\""},
		{Name: "cut off", Args: []string{"snapshot", "save", path}, Answers: map[string]string{"GET /v1/snapshot": string(packed[:len(packed)-9])}, Status: 1,
			ErrOut: "~Error saving snapshot: verify the snapshot: "},
		{Name: "an error", Args: []string{"snapshot", "save", path}, Status: 1, ErrOut: "Error saving snapshot: Unexpected response code: 500 (boom)\n"},
		{Name: "nothing", Args: clitest.Words("snapshot save"), Status: 1, ErrOut: "~Missing FILE argument"},
		{Name: "two", Args: clitest.Words("snapshot save a b"), Status: 1, ErrOut: "~Too many arguments (expected 1, got 2)"},
		{Name: "no folder", Args: []string{"snapshot", "save", dir + "/none/x"}, Answers: answers, Status: 1, ErrOut: "~no such file or directory"},
		{Name: "group", Args: clitest.Words("snapshot"), Status: 1, ErrOut: "~Usage: lictor snapshot <subcommand>"},
	})
	var names []string
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
		info, err := e.Info()
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v, %v", e.Name(), info.Mode(), err)
		}
		if b, err := os.ReadFile(filepath.Join(dir, e.Name())); err != nil || !bytes.Equal(b, packed) {
			t.Errorf("%s is not what was sent, %v", e.Name(), err)
		}
	}
	if got := strings.Join(names, " "); got != "t-0.1.0-dc1-n1-leader.snap t.snap" {
		t.Errorf("files: %s", got)
	}
}

func TestSnapshotRestore(t *testing.T) {
	path := filepath.Join(t.TempDir(), "t.snap")
	if err := os.WriteFile(path, []byte("an archive"), 0o600); err != nil {
		t.Fatal(err)
	}
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "restore", Args: []string{"snapshot", "restore", path}, Answers: map[string]string{"PUT /v1/snapshot": ""}, Out: "Restored snapshot\n", ErrOut: "~if the leader runs Consul", Asked: []string{"PUT /v1/snapshot an archive"}},
		{Name: "an error", Args: []string{"snapshot", "restore", path}, Status: 1, ErrOut: "Error restoring snapshot: Unexpected response code: 500 (boom)\n"},
		{Name: "no file", Args: []string{"snapshot", "restore", path + "x"}, Status: 1, ErrOut: "~Error opening snapshot file: open "},
		{Name: "nothing", Args: clitest.Words("snapshot restore"), Status: 1, ErrOut: "~Missing FILE argument"},
	})
}

func TestSnapshotInspectAndDecode(t *testing.T) {
	packed, meta, state := clitest.MakeSnapshot(t)
	dir := t.TempDir()
	path := filepath.Join(dir, "t.snap")
	for name, b := range map[string][]byte{"t.snap": packed, "meta.json": meta, "state.bin": state, "bad.snap": packed[:40]} {
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// The sizes are those of the state machine's own format.
	sizes := regexp.MustCompile(`\d+(\.\d)?K?B\n`)
	for _, file := range []string{path, filepath.Join(dir, "state.bin")} {
		got := clitest.Run(t, nil, nil, "snapshot", "inspect", "-kvdetails", file)
		text := sizes.ReplaceAllString(got.Out, "*\n")
		head := strings.Split(text, "\n")
		for i, want := range []string{" ID           2-7-1", " Size         ", " Index        7", " Term         2", " Version      1", ""} {
			if !strings.HasPrefix(head[i], want) || i != 1 && head[i] != want {
				t.Errorf("line %d is %q, want %q", i, head[i], want)
			}
		}
		if got.Status != 0 || got.ErrOut != "" || !strings.HasSuffix(text, "\n"+
			"\n Key Name      Count      Size\n ----          ----       ----\n a/b           2          *\n a/c           1          *\n ----          ----       ----\n Total                    *\n") {
			t.Errorf("%+v", got)
		}
		if !regexp.MustCompile(`(?m)^ KVS +3 +\*$`).MatchString(text) || !regexp.MustCompile(`(?m)^ Type +Count +Size$`).MatchString(text) {
			t.Errorf("%s", text)
		}
	}
	got := clitest.Run(t, nil, nil, "snapshot", "inspect", "-format=json", "-kvdetails", "-kvdepth=1", "-kvfilter=a/", path)
	var rep inspected
	if err := json.Unmarshal([]byte(got.Out), &rep); err != nil || rep.Meta.ID != "2-7-1" || rep.Meta.Index != 7 || len(rep.StatsKV) != 1 ||
		rep.StatsKV[0].Name != "a" || rep.StatsKV[0].Count != 3 || rep.TotalSize == 0 || rep.TotalSizeKV != rep.StatsKV[0].Sum {
		t.Errorf("%+v, %v", got, err)
	}
	if !strings.HasPrefix(got.Out, "{\n   \"Meta\": {\n      \"ID\": \"2-7-1\",\n") {
		t.Errorf("%s", got.Out)
	}

	got = clitest.Run(t, nil, nil, "snapshot", "decode", path)
	lines := strings.Split(strings.TrimSuffix(got.Out, "\n"), "\n")
	if got.Status != 0 || !strings.HasPrefix(lines[0], `{"Data":{"Version":1,"ID":"2-7-1","Index":7,"Term":2,`) || !strings.HasSuffix(lines[0], `,"Type":"SnapshotHeader"}`) {
		t.Errorf("%+v", got)
	}
	seen := map[string]int{}
	for _, line := range lines {
		if many := regexp.MustCompile(`^{"Data":\[(.*)\],"Type":"CoordinateBatchUpdate"}$`).FindStringSubmatch(line); many != nil { // the only record with a list
			line = `{"Data":` + many[1] + `,"Type":"CoordinateBatchUpdate"}`
		}
		var r struct {
			Data map[string]any
			Type string
		}
		if err := json.Unmarshal([]byte(line), &r); err != nil || len(r.Data) == 0 {
			t.Errorf("%s: %v", line, err)
		}
		seen[r.Type]++
		switch {
		case r.Type == "KVS" && r.Data["Key"] == "a/c" && r.Data["Value"] != "dmFsdWU=",
			r.Type == "Register" && r.Data["Address"] != "10.0.0.1",
			r.Type == "Autopilot" && r.Data["MaxTrailingLogs"] != 9.0,
			r.Data["Service"] != nil && r.Data["Service"].(map[string]any)["Service"] != "web",
			r.Type == "Tombstone" && r.Data["Key"] != "top":
			t.Errorf("decoded %s", line)
		}
	}
	for name, n := range map[string]int{"KVS": 3, "Register": 3, "Tombstone": 1, "Autopilot": 1, "Session": 1, "CoordinateBatchUpdate": 1} {
		if seen[name] != n {
			t.Errorf("%d of %s, want %d", seen[name], name, n)
		}
	}

	for _, args := range []string{"inspect", "decode"} {
		for file, want := range map[string]string{"bad.snap": "Error reading snapshot: ", "none": "no such file", "": "Missing FILE argument"} {
			line := []string{"snapshot", args}
			if file != "" {
				line = append(line, filepath.Join(dir, file))
			}
			if got := clitest.Run(t, nil, nil, line...); got.Status != 1 || got.Out != "" || !strings.Contains(got.ErrOut, want) {
				t.Errorf("%v: %+v", line, got)
			}
		}
	}
	for args, want := range map[string]string{"-format=zz": "Unknown format: zz\n", "-kvdepth=1": "-kvdepth and -kvfilter need -kvdetails\n"} {
		if got := clitest.Run(t, nil, nil, "snapshot", "inspect", args, path); got.Status != 1 || got.ErrOut != want {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestSnapshotSaveSaysWhatConsulWillNotUse(t *testing.T) {
	_, _, plain := clitest.MakeSnapshot(t)
	own := func(key string) string {
		return "\x1d\x82\xa3Key" + string([]byte{0xa0 + byte(len(key))}) + key + "\xa5Value\xa2{}"
	}
	for records, line := range map[string]string{
		"":                 "",
		own("lictor/only"): "",
		own("lictor/join-token/a") + own("lictor/join-token/b") + own("lictor/ca/roots"): "Consul can also restore this snapshot, but will not use: the cluster's own CA, join tokens\n" + lacksCAKey + "\n",
		own("lictor/join-token/a"): "Consul can also restore this snapshot, but will not use: join tokens\n",
	} {
		var b bytes.Buffer
		state := string(plain) + records
		if err := archive.Write(&b, &raft.SnapshotMeta{Index: 7, Term: 2, Size: int64(len(state))}, strings.NewReader(state), true); err != nil {
			t.Fatal(err)
		}
		clitest.APICase{Args: []string{"snapshot", "save", filepath.Join(t.TempDir(), "t.snap")}, Answers: map[string]string{"GET /v1/snapshot": b.String()},
			Out: "Saved and verified snapshot to index 7\n" + line}.Run(t)
	}
}

func TestSnapshotRestoreSaysWhatItLeftOut(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "t.snap")
	if err := os.WriteFile(path, []byte("an archive"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ flag, query, report, says string }{
		{"-yes", "", `{}`, ""},
		{"-yes", "", "", "if the leader runs Consul"},
		{"-yes", "", `{"ACL":"kept","LeftOut":{"token":2,"policy":1}}`, `^Not restored: 1 policy and 2 tokens\..*\n.* -acl\.\n$`},
		{"-yes", "", `{"ACL":"kept","Kept":{"role":1}}`, `^Still valid.*: 1 role\.\n.* -acl\.\n$`},
		{"-acl", "acl", `{"ACL":"unusable"}`, "no management token"},
		{"-acl", "acl", `{"ACL":"restored","OtherCA":true}`, `(?s)were restored from the snapshot.*its own CA`},
		{"-acl", "acl", `{"ACL":"local-restored"}`, "local tokens"},
		{"-acl", "acl", `{"ACL":"restored","Evicted":["c1","s2"]}`, "evicted machines may know them: c1 and s2"},
		{"-yes", "", `{"Datacenter":"dc2"}`, "from another datacenter, dc2"},
	} {
		agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.RawQuery != test.query {
				t.Errorf("%s: the query is %q", test.flag, r.URL.RawQuery)
			}
			w.Header().Set(wire.RestoreHeader, test.report)
		}))
		got := clitest.Run(t, nil, nil, "snapshot", "restore", "-http-addr="+agent.URL, test.flag, path)
		agent.Close()
		if got.Status != 0 || got.Out != "Restored snapshot\n" || !regexp.MustCompile(cmp.Or(test.says, "^$")).MatchString(got.ErrOut) {
			t.Errorf("%s: %+v", test.report, got)
		}
	}
}

// The container image calls the program consul, and the guide for a restore relies on this note.
func TestSnapshotRestoreAsConsulNamesTheOtherCA(t *testing.T) {
	cli.AsConsul = true
	defer func() { cli.AsConsul = false }()
	path := filepath.Join(t.TempDir(), "t.snap")
	if err := os.WriteFile(path, []byte("an archive"), 0o600); err != nil {
		t.Fatal(err)
	}
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(wire.RestoreHeader, `{"ACL":"restored","OtherCA":true}`)
	}))
	defer agent.Close()
	got := clitest.Run(t, nil, nil, "snapshot", "restore", "-http-addr="+agent.URL, "-yes", path)
	if !strings.HasPrefix(got.ErrOut, "The cluster kept its own CA") {
		t.Errorf("%+v", got)
	}
}
