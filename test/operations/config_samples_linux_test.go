package operations

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lictor/test/harness"
)

// TestValidateAgreesWithStart installs each sample of the manual and the packages on a machine, and starts the unit. Either validate
// fails and the agent stops, or both accept the files. If the agent waits, validate has said what for.
func TestValidateAgreesWithStart(t *testing.T) {
	m := newSite(t).add("server-1")
	for name, b := range sampleCertificates(t) {
		harness.Must(t, os.WriteFile(filepath.Join(m.dir, name), b, 0o600))
	}
	// What the manual asks for beside the samples. The hosts of the samples are this machine.
	m.sh(`install -d /etc/lictor.d/tls
install -m 640 -g lictor *.pem /etc/lictor.d/tls
mount -t tmpfs -o mode=755 tmpfs /var/log
install -d -o lictor /var/log/lictor /var/lib/lictor-backups
echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start
echo 127.0.0.1 localhost s3.example.com company-backups.s3.example.com vault.example.com >/etc/hosts
ip route add prohibit 10.0.0.2/31
ip address add 172.17.0.1/32 dev lo
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
`)
	agree := func(name, file, text string) (isValid bool) {
		t.Helper()
		harness.Must(t, os.WriteFile(filepath.Join(m.dir, "sample"), []byte(text), 0o600))
		m.sh(`systemctl stop lictor; rm -rf /var/lib/lictor/* /etc/lictor.d/sample.*; : >log
echo 'data_dir = "/var/lib/lictor"' >/etc/lictor.d/lictor.hcl
install -m 640 -g lictor sample /etc/lictor.d/` + file)
		verdict, err := m.try("lictor validate /etc/lictor.d")
		m.sh("systemctl start --no-block lictor")
		log := m.until(`kill -0 "$(cat pid)" 2>/dev/null || echo has stopped; cat log`, "^has stopped|agent running|Waiting for .*\n")
		waitsFor := func(text, words string) string {
			return regexp.MustCompile(words + " (.*)|$").FindStringSubmatch(text)[1]
		}
		if stopped := strings.HasPrefix(log, "has stopped"); stopped != (err != nil) || waitsFor(verdict, "waits for") != waitsFor(log, "Waiting for") {
			t.Errorf("%s:\n%s\nvalidate says:\n%s\nThe agent says:\n%s", name, text, verdict, log)
		}
		return err == nil
	}

	samples := manualSamples(t)
	files, err := filepath.Glob("../../docs/examples/*.hcl")
	harness.Must(t, err)
	commentedSetting := regexp.MustCompile(`(?m)^# ([a-z_]+ [={].*)`)
	for _, file := range append(files, "../../packaging/files/lictor.hcl", "../../packaging/lictor-consul/consul.hcl") {
		b, err := os.ReadFile(file)
		harness.Must(t, err)
		text := strings.NewReplacer("/opt/consul", "/var/lib/lictor", "10.0.0.4", "10.0.0.1").Replace(string(b))
		samples = append(samples, configSample{file, ".hcl", text})
		settings := commentedSetting.FindAllStringSubmatch(text, -1)
		if len(settings) > 0 {
			samples = append(samples, configSample{file + " with all settings", ".hcl", commentedSetting.ReplaceAllString(text, "$1")})
		}
		for _, setting := range settings { // some of them need another one
			agree(file, "sample.hcl", text+setting[1])
		}
	}
	for _, s := range samples {
		if !agree(s.name, "sample"+s.ext, s.text) {
			t.Errorf("%s is not valid", s.name)
		}
	}

	// Each way to become a member, with each setting that it looks at.
	for _, way := range []string{"authority { enabled = true }", `join_token_file = "/var/lib/lictor/join-token"`} {
		for _, setting := range []string{
			"", "bootstrap_expect = 1", "bootstrap_expect = 3",
			`cert_file = "/etc/lictor.d/tls/consul-server-dc1-0.pem" key_file = "/etc/lictor.d/tls/consul-server-dc1-0-key.pem"`,
		} {
			for _, retryJoin := range []string{"", `"10.0.0.1", "10.0.0.2"`, `"10.0.0.2:8300"`} {
				agree("a first start", "sample.hcl", fmt.Sprintf("server = true\n%s\n%s\nretry_join = [%s]", way, setting, retryJoin))
			}
		}
	}
}
