package cli

// NewCAAdvice says what to do for programs when a datacenter gets a new CA. isCrossSigned means that an earlier CA has signed it.
func NewCAAdvice(isCrossSigned bool) string {
	const fetch = "Give them the current CA: /v1/connect/ca/roots?pem=true"
	text := "\nFor programs that verify HTTPS or the certificates of services:\n- "
	if !isCrossSigned {
		return text + fetch + "\n- No earlier CA of the cluster verifies the new certificates."
	}
	return text + "They keep working with the earlier CA until it expires, because it has cross-signed the new one.\n" +
		"- " + fetch + "\n" +
		"- If the earlier CA's key may be stolen, do that right after " + Program + " authority rotate -finish, which removes it from that answer. " +
		"Then run: " + Program + " authority drop-cross-signatures"
}
