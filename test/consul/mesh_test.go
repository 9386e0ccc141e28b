package consul

import (
	"maps"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// Config entries and intentions that Consul has stored read the same through client agents of both programs, before and
// after the server is exchanged.
func TestKeptMeshData(t *testing.T) {
	t.Parallel()
	release := Find(t)
	c := harness.New(t, t.TempDir())
	c.CheckAtEnd()
	s, theirs, ours := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("c2")
	Configure(s, release.Program, "dc1", true)
	Configure(theirs, release.Program, "dc1", true)
	Configure(ours, "", "dc1", true)
	harness.Must(t, Start(c))

	writer := newCaller(theirs, s, true)
	written, err := writer.play(readScripts(t, release, "mesh-write"))
	harness.Must(t, err)
	for _, answer := range written {
		if answer.Status != 200 {
			t.Fatalf("Consul does not store the data: %v", answer)
		}
	}
	steps := readScripts(t, release, "mesh-read")
	want, err := writer.play(steps)
	harness.Must(t, err)
	judge := NewJudge(t, release, reasons)
	check := func(pair string, client *harness.Agent) {
		reader := newCaller(client, s, true)
		maps.Copy(reader.values, writer.values)
		got, err := reader.play(steps)
		harness.Must(t, err)
		report(t, judge, pair, steps, want, got)
	}
	check("server=Consul client=Lictor", ours)

	_, err = s.Get("/v1/snapshot") // as the guide says
	harness.Must(t, err)
	_, err = s.Stop(syscall.SIGINT)
	harness.Must(t, err)
	s.Run("")
	harness.Must(t, Start(c))
	check("server=Lictor client=Consul", theirs)
	check("server=Lictor client=Lictor", ours)
}
