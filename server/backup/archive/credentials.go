package archive

// credentialsSection labels the section that holds [Manifest.Credentials]. The section is nested in
// the manifest's body, so that a reader can tell whether these very bytes were encrypted. Anyone
// who can write to the target could otherwise add a token to an unencrypted manifest.
const credentialsSection = "#credentials"

// sealCredentials encrypts the credentials of the named manifest. It returns nil if the archive has
// no encryption key.
func (a *Archive) sealCredentials(name string, credentials []byte) []byte {
	if a.keys[0].aead == nil || len(credentials) == 0 {
		return nil
	}
	return a.seal(nil, name, credentialsSection, credentials)
}

// unsealCredentials is the inverse of sealCredentials. It rejects a section that is not encrypted.
func (a *Archive) unsealCredentials(name string, sealed []byte) ([]byte, error) {
	if len(sealed) == 0 {
		return nil, nil
	}
	if len(sealed) < headerBytes || [keyIDBytes]byte(sealed[lengthBytes+1:]) == (key{}).id {
		return nil, damagedError(name, "it has credentials that are not encrypted")
	}
	return a.unseal(sealed, name, credentialsSection)
}
