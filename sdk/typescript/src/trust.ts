// Tells the nodes which CAs a client trusts, so that `dtask cluster doctor` can check a key rotation.
import { X509Certificate } from 'node:crypto';
import { tryTo } from './try-to.js';

/** A longer list would make the header too large. */
const CERTIFICATES_MAX = 16;

/** The header with the serial numbers of PEM certificates, in lowercase hexadecimal without leading zeros. */
export function trustHeader(certificates = ''): { 'dtask-trusts'?: string } {
  const blocks = certificates.match(/-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----/g) ?? [];
  if (!blocks.length || blocks.length > CERTIFICATES_MAX) return {};
  const serialOf = (pem: string) => new X509Certificate(pem).serialNumber.toLowerCase().replace(/^0+/, '');
  // The connection reports an invalid certificate.
  return tryTo(() => ({ 'dtask-trusts': blocks.map(serialOf).join(',') })) ?? {};
}
