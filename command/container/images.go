package container

// image has the names and the folders of one container image. packaging/image.go creates them.
type image struct {
	program   string // the name under which the entry point runs this program
	configDir string
	// An image sets one of these. dataDir becomes -data-dir, which overrides all files, as in Consul's image. dataDirFile is a
	// configuration file that sets data_dir. The agent reads it first, so it never hides the data that the operator's files name.
	dataDir, dataDirFile string
	// user replaces root. It is nil if the image has a user of its own, because root is then the operator's choice.
	user *user
}

// images maps the name of each entry point to its image. Compose files for Consul's image use the name docker-entrypoint.sh.
var images = map[string]image{
	"docker-entrypoint.sh": {program: "consul", configDir: "/consul/config", dataDir: "/consul/data", user: &user{100, 1000}},
	"lictor-entrypoint":    {program: "lictor", configDir: "/etc/lictor.d", dataDirFile: "/usr/share/lictor/data-dir.json"},
}

// backupDir is in both images.
const backupDir = "/var/lib/lictor-backups"

// programs maps the names of this program to its paths.
var programs = map[string]string{"consul": "/bin/consul", "lictor": "/usr/bin/lictor"}
