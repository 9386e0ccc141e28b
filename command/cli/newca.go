package cli

const (
	forPrograms = "\nFor programs that verify HTTPS or the certificates of services:\n"
	fetchCA     = "- Give them the current CA: /v1/connect/ca/roots?pem=true\n"
)

// NewCAAdvice says what to do for programs when a datacenter gets a new CA that no earlier CA has signed.
func NewCAAdvice() string {
	return forPrograms + fetchCA + "- No earlier CA of the cluster verifies the new certificates."
}

// CrossSignedCAAdvice is like NewCAAdvice, for a CA that an earlier CA has signed.
func CrossSignedCAAdvice() string {
	return forPrograms + "- They keep working with the earlier CA until it expires, because it has cross-signed the new one.\n" + fetchCA +
		"- If the earlier CA's key may be stolen, do that right after " + Program + " authority rotate -finish, which removes it from that answer. " +
		"Then run: " + Program + " authority drop-cross-signatures"
}
