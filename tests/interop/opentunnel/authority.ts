// The CA of the tests' opentunnel server.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";

const NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc";

export class Authority {
  readonly path: string;
  readonly certificate: string;
  private readonly directory: string;

  constructor(parent: string) {
    this.directory = mkdtempSync(join(parent, "ca-"));
    this.path = join(this.directory, "ca.pem");
    this.openssl(`req -x509 ${NEW_KEY} -subj /CN=opentunnel-test -days 365 -keyout ca.key -out ca.pem`);
    this.certificate = readFileSync(this.path, "utf8");
  }

  /** Returns a key and a certificate for 127.0.0.1. */
  issueForLoopback(): { key: Buffer; cert: string } {
    const csr = this.openssl(`req ${NEW_KEY} -subj /CN=api -addext subjectAltName=IP:127.0.0.1 -keyout api.key`);
    return { key: readFileSync(join(this.directory, "api.key")), cert: this.sign(csr, 90) };
  }

  /** Issues a tunnel's certificate, and requires the key type and the names that the protocol specifies. */
  issueForTunnel(csr: string, hostname: string, days: number): X509Certificate {
    const certificate = new X509Certificate(this.sign(csr, days));
    assert.equal(certificate.publicKey.asymmetricKeyDetails?.namedCurve, "prime256v1");
    assert.equal(certificate.subject, `CN=${hostname}`);
    assert.equal(certificate.subjectAltName, `DNS:${hostname}, DNS:*.${hostname}`);
    return certificate;
  }

  private sign(csr: string, days: number): string {
    return this.openssl(`x509 -req -CA ca.pem -CAkey ca.key -copy_extensions copy -days ${days}`, csr);
  }

  private openssl(line: string, input = ""): string {
    return execFileSync("openssl", line.split(" "), { cwd: this.directory, input, encoding: "utf8", stdio: "pipe" });
  }
}
