interface InProject {
  metadata: { name: string };
  status: { name_in_project?: string | null };
}

/** The name by which specs of its project refer to an object. Links need `metadata.name`, and requests the uid. */
export const shortName = ({ metadata, status }: InProject): string => status.name_in_project ?? metadata.name;

/** Whether the names in a spec include this object, in either form. */
export const isAmong = (object: InProject, names: string[] = []): boolean =>
  names.includes(shortName(object)) || names.includes(object.metadata.name);

/** What stands for an object in a link. To somebody with other projects, a short name would mean another object. */
export const linkName = ({ metadata, status }: InProject & { metadata: { uid: string } }): string =>
  status.name_in_project === metadata.name ? metadata.uid : metadata.name;
